//! Public key infrastructure (PKI): `sheaf pki` manages the cluster's certificate authority (CA), TLS certificates and
//! join tokens.
//!
//! These commands only read and write files, and need no running cluster.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};
use sheaf_cluster_runtime::auth::PeerRole;
use sheaf_cluster_runtime::pki::{
    CA_CERTIFICATE, CA_KEY, CertificateAuthority, CertificateSpec, PkiError, write_atomically, write_new,
};
use sheaf_cluster_runtime::tls::{CertificateInfo, TlsError, fingerprint, read_certificates};
use sheaf_errors::ExitReason;

use crate::cli::OutputFormat;
use crate::cli::pki::{AuthorityArgs, IssueArgs, PkiCommand, PkiInitArgs, PkiShowArgs, TokenArgs};
use crate::error::CommandError;

/// Runs a `sheaf pki` subcommand.
pub fn pki(command: PkiCommand) -> Result<ExitReason, CommandError> {
    match command {
        PkiCommand::Init(args) => init(&args),
        PkiCommand::Issue(args) => issue(&args),
        PkiCommand::Token(args) => token(&args),
        PkiCommand::Show(args) => show(&args),
    }
}

fn init(args: &PkiInitArgs) -> Result<ExitReason, CommandError> {
    let dir = &args.authority.pki;
    let authority = CertificateAuthority::init(dir, &args.name, duration_from_days(args.days))?;
    println!("created certificate authority `{}` in {}, valid for {} days", args.name, dir.display(), args.days);
    println!("  {CA_CERTIFICATE}  public certificate, fingerprint: {}", authority.fingerprint());
    println!("  {CA_KEY}  private key: it can grant anyone access, so give it only to coordinators started with --pki");
    Ok(ExitReason::Success)
}

fn issue(args: &IssueArgs) -> Result<ExitReason, CommandError> {
    let authority = open_authority(&args.authority)?;
    let request = CertificateSpec {
        role: args.role,
        name: args.name.clone(),
        hosts: args.host.clone(),
        lifetime: duration_from_days(args.days),
    };
    let issued = authority.issue(&request)?;
    let out = &args.out;
    std::fs::create_dir_all(out)
        .map_err(|e| CommandError::usage(format!("failed to create the directory {}: {e}", out.display())))?;
    let (certificate, key, ca) =
        (out.join(format!("{}.pem", args.name)), out.join(format!("{}.key", args.name)), out.join(CA_CERTIFICATE));
    // The name `ca` would overwrite the files of the certificate authority.
    if certificate == ca || key.file_name() == Some(CA_KEY.as_ref()) {
        return Err(CommandError::usage("the name `ca` is reserved for the certificate authority; choose another --name"));
    }
    if !args.replace
        && let Some(existing) = [&certificate, &key].into_iter().find(|path| path.exists())
    {
        return Err(CommandError::usage(format!("{} already exists; use --replace to overwrite it", existing.display())));
    }
    write_ca_certificate(&ca, authority.pem())?;
    write_atomically(&key, 0o600, &issued.key)?;
    write_atomically(&certificate, 0o644, &issued.certificate)?;
    println!("{} {} {}", certificate.display(), key.display(), ca.display());
    println!(
        "issued a certificate for `{}` with the role {}, valid for {} days; pass these files as --tls-cert, --tls-key and \
         --tls-ca",
        args.name, args.role, args.days
    );
    Ok(ExitReason::Success)
}

/// Writes the CA certificate to `path`. Fails if the file exists and belongs to another CA.
fn write_ca_certificate(path: &Path, pem: &str) -> Result<(), CommandError> {
    match write_new(path, 0o644, pem) {
        Err(PkiError::Exists { .. }) => {
            let existing = std::fs::read_to_string(path)
                .map_err(|e| CommandError::usage(format!("failed to read {}: {e}", path.display())))?;
            if existing.contains(pem) {
                return Ok(());
            }
            Err(CommandError::usage(format!(
                "{} belongs to another certificate authority; choose another directory with --out",
                path.display()
            )))
        }
        other => Ok(other?),
    }
}

fn token(args: &TokenArgs) -> Result<ExitReason, CommandError> {
    let token = open_authority(&args.authority)?.issue_token(args.role, args.ttl)?;
    println!("{}", token.expose());
    eprintln!(
        "this token admits one {} within {} s; anyone who has it can join, so keep it secret",
        args.role,
        args.ttl.as_secs()
    );
    Ok(ExitReason::Success)
}

fn show(args: &PkiShowArgs) -> Result<ExitReason, CommandError> {
    let mut certificates = Vec::new();
    for path in &args.files {
        for certificate in read_certificates(path)? {
            let content_error = |reason| TlsError::Content { subject: "certificate", path: path.clone(), reason };
            let info = CertificateInfo::parse(&certificate).map_err(content_error)?;
            certificates.push((path, info, fingerprint(&certificate)));
        }
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs() as i64);
    match args.output {
        OutputFormat::Json => {
            let certificates: Vec<Value> =
                certificates.iter().map(|(path, info, sha256)| certificate_json(path, info, sha256)).collect();
            println!("{}", json!({ "certificates": certificates }));
        }
        OutputFormat::Table => certificates.iter().for_each(|(path, info, sha256)| print_certificate(path, info, sha256, now)),
    }
    Ok(ExitReason::Success)
}

fn certificate_json(path: &Path, info: &CertificateInfo, fingerprint: &str) -> Value {
    json!({
        "file": path.display().to_string(),
        "name": info.name,
        "role": info.role.map(PeerRole::name),
        "hosts": info.hosts,
        "not_before": format_timestamp(info.not_before),
        "not_after": format_timestamp(info.not_after),
        "serial": info.serial,
        "sha256": fingerprint,
    })
}

fn print_certificate(path: &Path, info: &CertificateInfo, fingerprint: &str, now: i64) {
    let role = info.role.map_or("none (a CA, or not issued by Sheaf)", PeerRole::name);
    let state = match (now < info.not_before, info.not_after - now) {
        (true, _) => "not valid yet".to_owned(),
        (false, seconds_left) if seconds_left < 0 => "EXPIRED".to_owned(),
        // Show hours when less than two days remain.
        (false, seconds_left) if seconds_left < 2 * 86_400 => format!("{} h left", seconds_left / 3600),
        (false, seconds_left) => format!("{} days left", seconds_left / 86_400),
    };
    println!("{}", path.display());
    println!("  name     {}", info.name);
    println!("  role     {role}");
    if !info.hosts.is_empty() {
        println!("  hosts    {}", info.hosts.join(", "));
    }
    println!("  valid    {} to {} ({state})", format_timestamp(info.not_before), format_timestamp(info.not_after));
    println!("  serial   {}", info.serial);
    println!("  sha256   {fingerprint}");
}

fn format_timestamp(seconds: i64) -> String {
    chrono::DateTime::from_timestamp(seconds, 0)
        .map_or_else(|| seconds.to_string(), |t| t.format("%Y-%m-%dT%H:%M:%SZ").to_string())
}

fn open_authority(args: &AuthorityArgs) -> Result<CertificateAuthority, CommandError> {
    let is_missing = !args.pki.join(CA_CERTIFICATE).exists();
    CertificateAuthority::open(&args.pki).map_err(|error| match is_missing {
        true => CommandError::new(
            ExitReason::NotFound,
            format!(
                "no certificate authority found in {}; create one with `sheaf pki init`, or specify --pki DIR",
                args.pki.display()
            ),
        ),
        false => error.into(),
    })
}

fn duration_from_days(days: u32) -> Duration {
    Duration::from_secs(u64::from(days) * 86_400)
}
