//! Connections: the addresses and credentials of databases and table catalogs.
//!
//! The operator configures them in each process, or *stores* them in the cluster with [references](crate::secrets) in place of
//! their secrets. Jobs and plans contain only their names.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::secrets::{SECRETS_VARIABLE, read_secret, substitute};

/// The environment variable that lists the connections.
pub const CONNECTIONS_VARIABLE: &str = "SHEAF_CONNECTIONS";

/// A setting or a parameter of a URI is a secret if its name contains one of these.
const SECRET_NAMES: [&str; 7] = ["pass", "pwd", "secret", "token", "key", "credential", "authorization"];
/// The length from which a part of a password is redacted on its own.
const MIN_FRAGMENT_BYTES: usize = 3;

/// One connection. The serialized form contains secrets.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectionConfig {
    /// The name by which tables refer to it.
    pub name: String,
    /// `iceberg`, or the name or path of an ADBC driver.
    pub driver: String,
    /// The address, which may include a password.
    #[serde(default)]
    pub uri: String,
    /// The namespaces that may use it. By default, these are all that no administrator has created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespaces: Option<Vec<String>>,
    /// All other keys.
    #[serde(flatten)]
    pub settings: ConnectionSettings,
    /// Whether it comes from the cluster, and may therefore have secret references.
    #[serde(skip)]
    pub(crate) is_stored: bool,
    /// The secrets that have replaced the references.
    #[serde(skip)]
    resolved_secrets: Vec<String>,
}

/// The keys of a connection that depend on its driver.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ConnectionSettings(BTreeMap<String, Value>);

impl ConnectionSettings {
    /// Deserializes the settings. The error may quote a value, so it must be redacted.
    pub fn parse_as<T: DeserializeOwned>(&self) -> Result<T, String> {
        serde_json::from_value(Value::Object(self.0.clone().into_iter().collect())).map_err(|e| e.to_string())
    }
}

impl fmt::Debug for ConnectionConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConnectionConfig").field("name", &self.name).finish_non_exhaustive()
    }
}

impl ConnectionConfig {
    /// Parses the value of [`CONNECTIONS_VARIABLE`].
    pub fn parse_list(text: &str) -> Result<Vec<Self>, String> {
        // The parser's own message would quote the offending value.
        let connections: Vec<Self> = serde_json::from_slice(text.as_bytes()).map_err(|error| {
            format!(
                "{CONNECTIONS_VARIABLE} is invalid at line {}, column {}; write a JSON list of objects with the strings `name`, \
                 `driver` and `uri`, and optionally a list of `namespaces`",
                error.line(),
                error.column()
            )
        })?;
        for (index, connection) in connections.iter().enumerate() {
            if connections[..index].iter().any(|earlier| earlier.name == connection.name) {
                return Err(format!("{CONNECTIONS_VARIABLE} has two connections named `{}`; rename one", connection.name));
            }
        }
        Ok(connections)
    }

    /// Returns whether this is a catalog of lake tables, and not a database.
    pub fn is_catalog(&self) -> bool {
        self.driver == "iceberg"
    }

    /// Returns whether a setting such as `writable` is true.
    pub fn has_flag(&self, name: &str) -> bool {
        self.settings.0.get(name) == Some(&Value::Bool(true))
    }

    /// Returns whether a namespace may use the connection.
    ///
    /// Namespaces that were never created share one store, and with it their extracts. Of them, only `default` can be listed.
    pub fn permits(&self, namespace: &str, is_created: bool) -> bool {
        let can_be_listed = is_created || namespace == "default";
        self.namespaces.as_ref().map_or(!is_created, |names| can_be_listed && names.iter().any(|name| name == namespace))
    }

    /// Checks that the connection may be stored in the cluster. The error quotes no value.
    pub fn check_storable(&self) -> Result<(), String> {
        let is_name =
            |name: &str| (1..=64).contains(&name.len()) && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
        if !is_name(&self.name) || !is_name(&self.driver) {
            return Err("the names of a connection and of its driver must have 1 to 64 letters, digits, `_` and `-`".to_owned());
        }
        // Without its references, a secret may have only the name of an authentication scheme.
        let literal = self.replace_references(&mut |_| String::new())?;
        match literal.list_secrets().iter().all(|secret| ["", "Bearer", "Basic"].contains(&secret.trim())) {
            true => Ok(()),
            false => Err(format!(
                "the connection has a password, key or token, which would enter the cluster's log; write ${{secret:NAME}} in its \
                 place, and put it into {SECRETS_VARIABLE} on the nodes"
            )),
        }
    }

    /// Returns the connection with the secrets from `source` in place of its references.
    pub(crate) async fn resolve_secrets(&self, source: &Path) -> Result<Self, String> {
        let mut secrets = BTreeMap::<String, String>::new();
        self.replace_references(&mut |name| secrets.entry(name.to_owned()).or_default().clone())?;
        for (name, secret) in &mut secrets {
            *secret = read_secret(source, name).await.map_err(|reason| {
                format!(
                    "cannot read the secret `{name}` from {}: {reason}; provide it on every node, or set {SECRETS_VARIABLE}",
                    source.display()
                )
            })?;
        }
        let resolved = self.replace_references(&mut |name| secrets[name].clone())?;
        Ok(Self { resolved_secrets: secrets.into_values().collect(), ..resolved })
    }

    fn replace_references(&self, look_up: &mut dyn FnMut(&str) -> String) -> Result<Self, String> {
        let mut replaced = Self { uri: substitute(&self.uri, look_up)?, ..self.clone() };
        let mut values: Vec<&mut Value> = replaced.settings.0.values_mut().collect();
        while let Some(value) = values.pop() {
            match value {
                Value::String(text) => *text = substitute(text, look_up)?,
                Value::Object(entries) => values.extend(entries.values_mut()),
                Value::Array(items) => values.extend(items),
                _ => {}
            }
        }
        Ok(replaced)
    }

    /// Returns the passwords, keys and tokens, and the parts of them that a message may quote.
    fn list_secrets(&self) -> Vec<String> {
        let mut secrets = self.resolved_secrets.clone();
        for password in find_passwords(&self.uri) {
            // A driver splits a password at a delimiter that is not escaped, and reports the parts as a host or a port.
            let fragments = password.split(['@', '/', ':', '?', '#', ',', ' ', '\'', '=', '&']);
            for text in fragments.filter(|fragment| fragment.len() >= MIN_FRAGMENT_BYTES).chain([password]) {
                secrets.extend([text.to_owned(), percent_decode_str(text).decode_utf8_lossy().into_owned()]);
            }
        }
        for (name, value) in &self.settings.0 {
            collect_secrets(name, value, &mut secrets);
        }
        secrets
    }

    /// Removes the connection's secrets from a message of a driver or a server.
    pub fn redact(&self, message: &str) -> String {
        let mut secrets = self.list_secrets();
        secrets.retain(|secret| !secret.is_empty());
        secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        secrets.iter().fold(message.to_owned(), |message, secret| message.replace(secret.as_str(), "***"))
    }
}

fn is_secret_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    SECRET_NAMES.iter().any(|word| name.contains(word))
}

/// Returns the secrets in `user:password@host` and in `password=value`.
fn find_passwords(uri: &str) -> Vec<&str> {
    let address = uri.split_once("://").map_or(uri, |(_, address)| address);
    let user = address.rsplit_once('@').and_then(|(user, _)| user.split_once(':'));
    let mut passwords: Vec<&str> = user.map(|(_, password)| password).into_iter().collect();

    let separators = ['?', '&', ';', ' '];
    for (position, _) in address.match_indices('=') {
        if address[..position].trim_end().rsplit(separators).next().is_some_and(is_secret_name) {
            // The value ends before the name of the next parameter.
            let rest = &address[position + 1..];
            let value = rest.split_once('=').and_then(|(head, _)| head.trim_end().rsplit_once(separators));
            passwords.push(value.map_or(rest, |(value, _)| value).trim());
        }
    }
    passwords
}

fn collect_secrets(name: &str, value: &Value, secrets: &mut Vec<String>) {
    match value {
        Value::Object(entries) => entries.iter().for_each(|(name, value)| collect_secrets(name, value, secrets)),
        Value::Array(items) => items.iter().for_each(|item| collect_secrets(name, item, secrets)),
        Value::String(text) if is_secret_name(name) => secrets.push(text.clone()),
        Value::String(text) => secrets.extend(find_passwords(text).into_iter().map(str::to_owned)),
        Value::Number(number) if is_secret_name(name) => secrets.push(number.to_string()),
        _ => {}
    }
}
