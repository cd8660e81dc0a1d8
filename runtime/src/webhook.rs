//! Alerts to a webhook. Its address is a secret, and stands in no message.

use std::net::IpAddr;
use std::time::Duration;

use reqwest::Url;
use sheaf_records::alert::Alert;
use sheaf_records::fault::chain;

const TIMEOUT: Duration = Duration::from_secs(10);
/// Pauses of who has nowhere to keep an alert.
const PAUSES_MS: [u64; 3] = [200, 1000, 5000];

/// Where alerts go.
#[derive(Clone)]
pub struct Webhook {
    url: Url,
    client: reqwest::Client,
}

impl std::fmt::Debug for Webhook {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Webhook")
    }
}

impl Webhook {
    /// Of an address: `https`, or `http` on this machine.
    pub fn new(address: &str) -> Result<Self, String> {
        let url = Url::parse(address.trim()).map_err(|e| format!("the webhook's address is no URL: {e}"))?;
        let is_here = url.host_str().is_some_and(|host| {
            host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
        });
        if url.scheme() != "https" && !(url.scheme() == "http" && is_here) {
            return Err("a webhook on another machine needs https://".to_owned());
        }
        let builder = reqwest::Client::builder().timeout(TIMEOUT).redirect(reqwest::redirect::Policy::none());
        let client = if is_here { builder.no_proxy() } else { builder }.build().map_err(|e| chain(&e))?;
        Ok(Self { url, client })
    }

    /// Tries once; the error says why it did not arrive.
    pub async fn send(&self, alert: &Alert) -> Result<(), String> {
        let body = serde_json::to_vec(alert).map_err(|e| e.to_string())?;
        let request = self.client.post(self.url.clone()).header("content-type", "application/json").body(body);
        let status = request.send().await.map_err(|e| chain(&e.without_url()))?.status();
        status.is_success().then_some(()).ok_or_else(|| format!("the webhook answered {status}"))
    }

    /// Tries a few times.
    pub async fn insist(&self, alert: &Alert) -> Result<(), String> {
        for pause in PAUSES_MS {
            match self.send(alert).await {
                Ok(()) => return Ok(()),
                Err(why) => tracing::debug!(why, "an alert is sent again"),
            }
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
        self.send(alert).await
    }
}
