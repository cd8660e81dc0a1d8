//! Hot reloading of a served model when its reference, such as an alias, moves to another version.
//!
//! Each request uses the version that was current when it started. A new version is swapped in only after it has been
//! loaded.

use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use sheaf_learn::algorithm::Merge as _;
use sheaf_records::alert::Alert;
use sheaf_records::fault::Fault;
use sheaf_records::registry::{Registry, name_of};
use sheaf_score::model::Opened;
use sheaf_score::watcher;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

use crate::Site;

/// Interval for polling whether requests still hold a replaced version.
const PAUSE: Duration = Duration::from_millis(20);

/// A model reference and the version that it currently resolves to.
pub struct Served {
    pub reference: String,
    current: RwLock<Arc<Opened>>,
}

impl Served {
    pub async fn open(registry: &Registry, reference: &str, watches: Option<bool>) -> Result<Self, Fault> {
        let opened = Opened::open(registry, registry.resolve(reference).await?, watches).await?;
        Ok(Self { reference: reference.to_owned(), current: RwLock::new(Arc::new(opened)) })
    }

    pub fn current(&self) -> Arc<Opened> {
        Arc::clone(&self.current.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the current version if `wanted` matches the model's name, its reference, or its name and version number.
    pub fn called(&self, wanted: &str) -> Option<Arc<Opened>> {
        Some(self.current())
            .filter(|opened| wanted == name_of(&self.reference) || wanted == self.reference || wanted == opened.record.pinned())
    }

    pub fn described(&self) -> String {
        let opened = self.current();
        let takes =
            opened.only_prepared().map_or_else(|| "raw table rows".to_owned(), |why| format!("prepared rows: {why}"));
        let watched = if opened.watched.is_some() { ", monitored" } else { "" };
        format!("{} is {}{watched}; it takes {takes}", self.reference, opened.record.pinned())
    }

    /// Reloads the reference and stores drift observations until `drained` is cancelled. The two run concurrently, so a
    /// slow webhook does not delay a rollback.
    pub async fn tend(&self, site: &Site, answered: &CancellationToken) {
        let (replace, mut replaced) = mpsc::unbounded_channel();
        let following = answered.run_until_cancelled(async move {
            let mut told = None;
            loop {
                sleep(site.options.follow_every).await;
                // The receiver outlives this loop.
                let trouble = self.follow(site).await.map(|old| old.map(|old| replace.send(old))).err();
                if let Some(error) = trouble.as_ref().filter(|_| trouble != told) {
                    warn!(model = self.reference, %error, "failed to reload the model; still serving {}", self.current().record.pinned());
                }
                told = trouble;
            }
        });
        let observing = async {
            loop {
                match tokio::time::timeout(site.options.monitor_every, replaced.recv()).await {
                    Err(_) => self.observe(site, &self.current(), false).await,
                    Ok(None) => return self.observe(site, &self.current(), true).await,
                    Ok(Some(old)) => {
                        while Arc::strong_count(&old) > 1 && !answered.is_cancelled() {
                            sleep(PAUSE).await;
                        }
                        self.observe(site, &old, true).await;
                    }
                }
            }
        };
        let _: (Option<()>, ()) = tokio::join!(following, observing);
    }

    /// Loads the version that the reference now points to, if it changed, and returns the replaced version.
    async fn follow(&self, site: &Site) -> Result<Option<Arc<Opened>>, Fault> {
        if site.registry.version_of(&self.reference).await? == self.current().record.version {
            return Ok(None);
        }
        let opened = Opened::open(&site.registry, site.registry.resolve(&self.reference).await?, site.options.monitor).await?;
        if self.current().takes_other_rows_than(&opened) {
            let new = opened.record.pinned();
            return Err(Fault::internal(format!(
                "only one of {new} and the previous version takes prepared rows; update the callers and restart the server"
            )));
        }
        let old = std::mem::replace(&mut *self.current.write().unwrap_or_else(PoisonError::into_inner), Arc::new(opened));
        info!("{}", self.described());
        Ok(Some(old))
    }

    /// Stores an observation of the rows counted so far. Fewer than `min_rows` rows are carried over to the next
    /// interval, unless this is the last one.
    async fn observe(&self, site: &Site, opened: &Opened, is_last: bool) {
        let Some((watcher, counted)) = &opened.watched else { return };
        let counted = || counted.lock().unwrap_or_else(PoisonError::into_inner);
        if counted().rows < if is_last { 1 } else { watcher.monitor.least_rows() } {
            return;
        }
        let tally = std::mem::replace(&mut *counted(), watcher.watch.tally());
        let seen = watcher.observe(&tally, &ulid::Ulid::new().to_string(), "serve", sheaf_records::now_ns());
        let seen = match watcher::keep(&site.registry, seen).await {
            Ok(seen) => seen,
            Err(error) => {
                counted().merge(tally);
                return error!(model = self.reference, %error, "failed to store the drift observation");
            }
        };
        site.metrics.figures.show(&self.reference, &seen);
        let Some(alert) = Alert::of(&seen) else { return };
        info!(model = seen.model, event = alert.event, "{}", alert.text);
        if let Some(webhook) = &site.options.alerts
            && let Err(why) = webhook.insist(&alert).await
        {
            error!(why, "failed to deliver an alert");
        }
    }
}
