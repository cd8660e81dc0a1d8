//! A reference that is followed. A request takes the version that stands there and keeps it to its end; the next one is put in
//! its place only when it is ready.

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

/// Time between two looks at whether requests still hold a version that was replaced.
const PAUSE: Duration = Duration::from_millis(20);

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

    /// Its version now, if a caller means that: by its name, its reference, or its name and number.
    pub fn called(&self, wanted: &str) -> Option<Arc<Opened>> {
        Some(self.current())
            .filter(|opened| wanted == name_of(&self.reference) || wanted == self.reference || wanted == opened.record.pinned())
    }

    pub fn described(&self) -> String {
        let opened = self.current();
        let takes =
            opened.only_prepared().map_or_else(|| "the rows of its table".to_owned(), |why| format!("prepared rows: {why}"));
        let watched = if opened.watched.is_some() { ", watched" } else { "" };
        format!("{} is {}{watched}; it takes {takes}", self.reference, opened.record.pinned())
    }

    /// Follows the reference and keeps observations, until all is `answered`. A slow webhook holds no rollback up.
    pub async fn tend(&self, site: &Site, answered: &CancellationToken) {
        let (replace, mut replaced) = mpsc::unbounded_channel();
        let following = answered.run_until_cancelled(async move {
            let mut told = None;
            loop {
                sleep(site.options.follow_every).await;
                // The receiver outlives this loop.
                let trouble = self.follow(site).await.map(|old| old.map(|old| replace.send(old))).err();
                if let Some(error) = trouble.as_ref().filter(|_| trouble != told) {
                    warn!(model = self.reference, %error, "{} goes on answering", self.current().record.pinned());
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

    /// Gives the version that was replaced, if one was.
    async fn follow(&self, site: &Site) -> Result<Option<Arc<Opened>>, Fault> {
        if site.registry.version_of(&self.reference).await? == self.current().record.version {
            return Ok(None);
        }
        let opened = Opened::open(&site.registry, site.registry.resolve(&self.reference).await?, site.options.monitor).await?;
        if self.current().takes_other_rows_than(&opened) {
            let new = opened.record.pinned();
            return Err(Fault::internal(format!(
                "of {new} and the version before only one takes prepared rows: change the callers, and start the server again"
            )));
        }
        let old = std::mem::replace(&mut *self.current.write().unwrap_or_else(PoisonError::into_inner), Arc::new(opened));
        info!("{}", self.described());
        Ok(Some(old))
    }

    /// Keeps what was counted. Too few rows wait for more, unless these are the last.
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
                return error!(model = self.reference, %error, "what was seen cannot be kept");
            }
        };
        site.metrics.figures.show(&self.reference, &seen);
        let Some(alert) = Alert::of(&seen) else { return };
        info!(model = seen.model, event = alert.event, "{}", alert.text);
        if let Some(webhook) = &site.options.alerts
            && let Err(why) = webhook.insist(&alert).await
        {
            error!(why, "an alert did not arrive");
        }
    }
}
