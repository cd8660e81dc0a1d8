//! Shared store check: proves that two members see the same store.
//!
//! Equal paths prove nothing, because each machine may have its own directory of that name. One member therefore writes
//! the random id of its process to `coordinators/NODE_ID` in the store, and asks the other to read it.

use bytes::Bytes;
use sheaf_data_storage::documents::join;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};
use tokio::sync::OnceCell;

use crate::protocol::MemberIdentity;

const REMEDY: &str = "give every coordinator the same --store, in an object store or on a shared file system";

/// One member's side of the check.
#[derive(Debug)]
pub(super) struct SharedStoreCheck {
    location: String,
    options: StoreOptions,
    /// The clients are opened at the first use, which never comes in a group of one. They are not shared with a
    /// leader's term, because their connections would end with it.
    stores: OnceCell<StoreRegistry>,
}

impl SharedStoreCheck {
    pub(super) fn new(location: &str, options: StoreOptions) -> Self {
        Self { location: location.trim_end_matches('/').to_owned(), options, stores: OnceCell::new() }
    }

    /// Writes this member's marker, and returns the location of the store for other members to compare.
    pub(super) async fn write_marker(&self, identity: &MemberIdentity) -> Result<String, DataError> {
        let marker = Bytes::from(identity.instance.clone());
        self.open_stores().await?.put_atomic(&self.marker_location(identity.node_id), marker).await?;
        Ok(self.location.clone())
    }

    /// Reads the marker of another member's process. Returns the reason if that member has a different store.
    pub(super) async fn find_mismatch(
        &self,
        own_id: u64,
        peer_id: u64,
        peer_instance: &str,
        peer_location: &str,
    ) -> Result<Option<String>, DataError> {
        let (location, marker) = (&self.location, self.marker_location(peer_id));
        let problem = format!("nodes {peer_id} and {own_id} do not see the same store");
        if peer_location != location {
            return Ok(Some(format!("{problem}: one has {peer_location} and the other {location}; {REMEDY}")));
        }
        let stores = self.open_stores().await?;
        let is_shared = stores.size(&marker).await?.is_some() && stores.get(&marker).await? == peer_instance.as_bytes();
        Ok((!is_shared).then(|| format!("{problem}: node {own_id} cannot see what node {peer_id} wrote to {marker}; {REMEDY}")))
    }

    fn marker_location(&self, node_id: u64) -> String {
        join(&self.location, &format!("coordinators/{node_id}"))
    }

    async fn open_stores(&self) -> Result<&StoreRegistry, DataError> {
        let open = || async {
            // Building a client loads the system's certificates, which must not block Raft's thread.
            let options = self.options.clone();
            let opened = tokio::task::spawn_blocking(move || StoreRegistry::new(options)).await;
            opened.map_err(|error| DataError::internal("open the store", error))?
        };
        self.stores.get_or_try_init(open).await
    }
}
