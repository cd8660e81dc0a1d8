//! Public key infrastructure (PKI): `sheaf pki` manages the cluster's certificate authority (CA), TLS certificates and
//! join tokens.
//!
//! These commands only read and write files, and need no running cluster.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};
use sheaf_records::exit::Exit;
use sheaf_runtime::auth::Role;
use sheaf_runtime::pki::{Authority, CA_CERTIFICATE, CA_KEY, Order, PkiError, write_new, write_over};
use sheaf_runtime::tls::{Leaf, TlsError, fingerprint, read_certificates};

use crate::cli::Format;
use crate::cli::pki::{AuthorityArgs, InitArgs, IssueArgs, PkiCommand, ShowArgs, TokenArgs};
use crate::failure::Failure;

/// Runs a `sheaf pki` subcommand.
pub fn pki(command: PkiCommand) -> Result<Exit, Failure> {
    match command {
        PkiCommand::Init(args) => init(&args),
        PkiCommand::Issue(args) => issue(&args),
        PkiCommand::Token(args) => token(&args),
        PkiCommand::Show(args) => show(&args),
    }
}

fn init(args: &InitArgs) -> Result<Exit, Failure> {
    let dir = &args.authority.pki;
    let authority = Authority::init(dir, &args.name, days(args.days))?;
    println!("created certificate authority `{}` in {}, valid for {} days", args.name, dir.display(), args.days);
    println!("  {CA_CERTIFICATE}  public certificate, fingerprint: {}", authority.fingerprint());
    println!("  {CA_KEY}  private key: it can grant anyone access, so give it only to coordinators started with --pki");
    Ok(Exit::Done)
}

fn issue(args: &IssueArgs) -> Result<Exit, Failure> {
    let authority = open(&args.authority)?;
    let order = Order { role: args.role, name: args.name.clone(), hosts: args.host.clone(), life: days(args.days) };
    let issued = authority.issue(&order)?;
    let out = &args.out;
    std::fs::create_dir_all(out).map_err(|e| Failure::usage(format!("failed to create the directory {}: {e}", out.display())))?;
    let (certificate, key, ca) =
        (out.join(format!("{}.pem", args.name)), out.join(format!("{}.key", args.name)), out.join(CA_CERTIFICATE));
    if certificate == ca || key.file_name() == Some(CA_KEY.as_ref()) {
        return Err(Failure::usage("the name `ca` is reserved for the certificate authority; choose another --name"));
    }
    if !args.replace
        && let Some(there) = [&certificate, &key].into_iter().find(|path| path.exists())
    {
        return Err(Failure::usage(format!("{} already exists; use --replace to overwrite it", there.display())));
    }
    place_authority(&ca, authority.pem())?;
    write_over(&key, 0o600, &issued.key)?;
    write_over(&certificate, 0o644, &issued.certificate)?;
    println!("{} {} {}", certificate.display(), key.display(), ca.display());
    println!("issued a certificate for `{}` with the role {}, valid for {} days; pass these files as --tls-cert, --tls-key and --tls-ca", args.name, args.role, args.days);
    Ok(Exit::Done)
}

/// Writes the CA certificate to `path`. Fails if the file exists and belongs to another CA.
fn place_authority(path: &Path, pem: &str) -> Result<(), Failure> {
    match write_new(path, 0o644, pem) {
        Err(PkiError::Exists { .. }) => {
            let there = std::fs::read_to_string(path).map_err(|e| Failure::usage(format!("failed to read {}: {e}", path.display())))?;
            if there.contains(pem) {
                return Ok(());
            }
            Err(Failure::usage(format!("{} belongs to another certificate authority; choose another directory with --out", path.display())))
        }
        other => Ok(other?),
    }
}

fn token(args: &TokenArgs) -> Result<Exit, Failure> {
    let token = open(&args.authority)?.token(args.role, args.ttl)?;
    println!("{}", token.expose());
    eprintln!(
        "this token admits one {} within {} s; anyone who has it can join, so keep it secret",
        args.role,
        args.ttl.as_secs()
    );
    Ok(Exit::Done)
}

fn show(args: &ShowArgs) -> Result<Exit, Failure> {
    let mut all = Vec::new();
    for path in &args.files {
        for certificate in read_certificates(path)? {
            let content = |reason| TlsError::Content { what: "certificate", path: path.clone(), reason };
            let leaf = Leaf::read(&certificate).map_err(content)?;
            all.push((path, leaf, fingerprint(&certificate)));
        }
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs() as i64);
    match args.output {
        Format::Json => {
            let all: Vec<Value> = all.iter().map(|(path, leaf, print)| described(path, leaf, print)).collect();
            println!("{}", json!({ "certificates": all }));
        }
        Format::Table => all.iter().for_each(|(path, leaf, print)| print_one(path, leaf, print, now)),
    }
    Ok(Exit::Done)
}

fn described(path: &Path, leaf: &Leaf, fingerprint: &str) -> Value {
    json!({
        "file": path.display().to_string(),
        "name": leaf.name,
        "role": leaf.role.map(Role::name),
        "hosts": leaf.hosts,
        "not_before": moment(leaf.not_before),
        "not_after": moment(leaf.not_after),
        "serial": leaf.serial,
        "sha256": fingerprint,
    })
}

fn print_one(path: &Path, leaf: &Leaf, fingerprint: &str, now: i64) {
    let role = leaf.role.map_or("none (a CA, or not issued by Sheaf)", Role::name);
    let state = match (now < leaf.not_before, leaf.not_after - now) {
        (true, _) => "not valid yet".to_owned(),
        (false, left) if left < 0 => "EXPIRED".to_owned(),
        (false, left) if left < 2 * 86_400 => format!("{} h left", left / 3600),
        (false, left) => format!("{} days left", left / 86_400),
    };
    println!("{}", path.display());
    println!("  name     {}", leaf.name);
    println!("  role     {role}");
    if !leaf.hosts.is_empty() {
        println!("  hosts    {}", leaf.hosts.join(", "));
    }
    println!("  valid    {} to {} ({state})", moment(leaf.not_before), moment(leaf.not_after));
    println!("  serial   {}", leaf.serial);
    println!("  sha256   {fingerprint}");
}

fn moment(seconds: i64) -> String {
    chrono::DateTime::from_timestamp(seconds, 0)
        .map_or_else(|| seconds.to_string(), |t| t.format("%Y-%m-%dT%H:%M:%SZ").to_string())
}

fn open(args: &AuthorityArgs) -> Result<Authority, Failure> {
    let missing = !args.pki.join(CA_CERTIFICATE).exists();
    Authority::open(&args.pki).map_err(|error| match missing {
        true => Failure::new(
            Exit::NotFound,
            format!("no certificate authority found in {}; create one with `sheaf pki init`, or specify --pki DIR", args.pki.display()),
        ),
        false => error.into(),
    })
}

fn days(days: u32) -> Duration {
    Duration::from_secs(u64::from(days) * 86_400)
}
