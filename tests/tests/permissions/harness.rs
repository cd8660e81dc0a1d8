//! Test harness for permissions: a TLS cluster with the namespaces `red` and `blue`, and commands run by named users.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use sheaf_errors::DiagnosticCode;
use sheaf_tests::cluster::{DEFAULT_TIMEOUT, NodeProcess};
use sheaf_tests::process::{run_to_completion, wait_for};
use sheaf_tests::{ClusterOptions, GroupNetwork, ProcessOutput, TestCluster, write_parts};

/// The name in the client certificate. This user has no token.
pub const OPERATOR: &str = "client";

pub const EXIT_INVALID: i32 = 2;
pub const EXIT_NOT_FOUND: i32 = 3;
pub const EXIT_DENIED: i32 = 4;

/// An API token that the cluster has issued.
pub struct IssuedToken {
    pub id: String,
    pub text: String,
}

/// A running cluster and the tokens of its users.
///
/// Each team may access `data/TEAM` and `more/TEAM`. Its job file `TEAM.yaml` trains on `data/TEAM/rows` and publishes
/// `TEAM-model`. Tokens are passed only in the environment, so no file may ever contain one.
pub struct TeamCluster {
    pub cluster: TestCluster,
    pub tokens: BTreeMap<String, IssuedToken>,
}

/// Returns the options of a cluster with TLS, a group of `members` coordinators, and no workers.
pub fn cluster_options(members: u64) -> ClusterOptions {
    let arguments = ["--poll-every", "100ms", "--running-jobs", "4"];
    ClusterOptions::workers(0).with_group(members, GroupNetwork::LoopbackWithTls).with_coordinator_arguments(&arguments)
}

impl TeamCluster {
    /// Starts the cluster, and creates both namespaces with their data and job files.
    pub fn start(options: ClusterOptions) -> Self {
        let mut cluster = TestCluster::start(Path::new(crate::program()), options);
        cluster.allow_warnings(&[DiagnosticCode::CallRejected]);
        let teams = Self { cluster, tokens: BTreeMap::new() };
        for (team, seed) in [("red", 3), ("blue", 5)] {
            write_parts(&teams.folder().join(format!("data/{team}/rows")), seed, 300);
            std::fs::create_dir(teams.folder().join(format!("more/{team}"))).unwrap();
            let job = format!(
                "version: 1\nname: {team}-job\ntables: {{rows: data/{team}/rows/}}\nprepare: SELECT id, amount, label FROM rows\n\
                 columns: {{target: label, key: id}}\ntrain: {{algorithm: logistic_regression, l2: 0.01}}\n\
                 publish: {{model: {team}-model, alias: production}}\n"
            );
            teams.cluster.write(&format!("{team}.yaml"), &job);
            teams.json(OPERATOR, &format!("namespaces create {team} --allow data/{team} --allow more/{team}"));
        }
        teams
    }

    pub fn folder(&self) -> &Path {
        self.cluster.folder()
    }

    /// Starts a worker, which may read the data of both teams and the whole store, and waits until it has joined.
    pub fn start_worker(&mut self) {
        self.cluster.start_worker(1);
        self.cluster.wait_joined(1);
    }

    /// Makes `issuer` run `sheaf tokens create` with the given flags, and saves the token under `name`.
    #[track_caller]
    pub fn create_token(&mut self, issuer: &str, name: &str, flags: &str) {
        // This is the one command whose standard output has a token, so it is left out of the transcript.
        let output = run_to_completion(self.command(issuer, &format!("tokens create {flags} -o json"))).succeeded();
        self.append_to_transcript(&output.stderr);
        let created = output.json();
        self.tokens.insert(name.to_owned(), IssuedToken { id: text_of(&created["id"]), text: text_of(&created["token"]) });
    }

    /// Gives a user a token, and a role in a namespace.
    #[track_caller]
    pub fn add_user(&mut self, user: &str, role: &str, namespace: &str) {
        self.create_token(OPERATOR, user, &format!("--user {user}"));
        self.json(OPERATOR, &format!("roles grant {user} {role} --namespace {namespace}"));
    }

    /// Builds a command of a user, who has no client certificate unless it is [`OPERATOR`]. The line is split at spaces.
    pub fn command(&self, user: &str, line: &str) -> Command {
        let mut command = self.cluster.command(&line.split(' ').collect::<Vec<_>>());
        if user != OPERATOR {
            command.env_remove("SHEAF_TLS_CERT").env_remove("SHEAF_TLS_KEY").env("SHEAF_API_TOKEN", &self.tokens[user].text);
        }
        command
    }

    /// Runs a command, and appends its output to the transcript that [`Self::finish`] searches for tokens.
    pub fn run_command(&self, command: Command) -> ProcessOutput {
        let output = run_to_completion(command);
        self.append_to_transcript(&format!("{}\n{}", output.stdout, output.stderr));
        output
    }

    fn append_to_transcript(&self, text: &str) {
        let mut file = File::options().create(true).append(true).open(self.folder().join("transcript")).unwrap();
        writeln!(file, "{text}").unwrap();
    }

    pub fn run(&self, user: &str, line: &str) -> ProcessOutput {
        self.run_command(self.command(user, line))
    }

    /// Runs a command that must succeed, and returns its JSON output.
    #[track_caller]
    pub fn json(&self, user: &str, line: &str) -> Value {
        let output = self.run(user, &format!("{line} -o json"));
        assert_eq!(output.code, 0, "`sheaf {line}` by {user}: {output:?}");
        output.json()
    }

    /// Runs a command that must fail with `code` and print no result, and returns its error message.
    #[track_caller]
    pub fn assert_fails(&self, user: &str, line: &str, code: i32) -> String {
        let output = self.run(user, line);
        assert!(output.code == code && output.stdout.is_empty(), "`sheaf {line}` by {user} must exit with {code}: {output:?}");
        output.stderr
    }

    /// Submits a team's job file to its namespace, and returns the job ID.
    #[track_caller]
    pub fn submit(&self, user: &str, team: &str) -> String {
        text_of(&self.json(user, &format!("submit {team}.yaml --namespace {team}"))["job"])
    }

    /// Runs a team's job file to its end, and returns the job result.
    #[track_caller]
    pub fn train(&self, user: &str, team: &str) -> Value {
        self.json(user, &format!("submit {team}.yaml --namespace {team} --wait"))
    }

    #[track_caller]
    pub fn wait_running(&self, job: &str) {
        wait_for(&format!("job {job} to run"), || {
            (self.json(OPERATOR, &format!("jobs show {job}"))["state"] == "running").then_some(())
        });
    }

    /// Waits until a user sees a reason for a job's waiting that contains `part`, and returns the reason.
    #[track_caller]
    pub fn wait_reason(&self, user: &str, job: &str, part: &str) -> String {
        wait_for(&format!("job {job} to wait with `{part}`"), || {
            self.json(user, &format!("jobs show {job}"))["waiting"].as_str().filter(|text| text.contains(part)).map(str::to_owned)
        })
    }

    /// Builds the command that counts the rows of a table in a namespace.
    pub fn count_rows_command(&self, user: &str, namespace: &str, path: &str) -> Command {
        let mut command = self.command(user, &format!("sql --namespace {namespace} --table t={path} -o csv --quiet"));
        command.arg("SELECT count(*) AS n FROM t");
        command
    }

    pub fn count_rows(&self, user: &str, namespace: &str, path: &str) -> ProcessOutput {
        self.run_command(self.count_rows_command(user, namespace, path))
    }

    /// Starts a command in the background. Its output goes to the file `NAME.log`.
    pub fn start_process(&self, name: &str, command: Command) -> NodeProcess {
        NodeProcess::start(name, command, &self.folder().join(format!("{name}.log")))
    }

    /// Checks that no file contains a token, and that the logs have no unexpected warnings. The files include the logs,
    /// the state directories, the store, the backups, and the output of every command.
    pub fn finish(self) {
        let secrets: Vec<&str> = self.tokens.values().map(|token| token.text.strip_prefix("sheaf_pat_").unwrap()).collect();
        // The list of patterns is the one file that has to match, which shows that the search works.
        self.cluster.write("canaries", &secrets.join("\n"));
        let mut search = Command::new("grep");
        search.args(["-r", "-l", "-s", "-F", "-f", "canaries", "."]).current_dir(self.folder());
        assert_eq!(run_to_completion(search).stdout, "./canaries\n", "a token has leaked into a file");
        self.cluster.finish();
    }
}

/// Waits for a background command to exit, and checks its exit code.
#[track_caller]
pub fn assert_exits(process: &mut NodeProcess, code: i32) {
    assert_eq!(process.wait(DEFAULT_TIMEOUT).code(), Some(code), "{}:\n{}", process.name, process.tail(20));
}

#[track_caller]
pub fn text_of(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("not a string: {value}")).to_owned()
}

/// Returns a string field of each object in a JSON array.
#[track_caller]
pub fn list_field(array: &Value, key: &str) -> Vec<String> {
    array.as_array().unwrap_or_else(|| panic!("not an array: {array}")).iter().map(|object| text_of(&object[key])).collect()
}
