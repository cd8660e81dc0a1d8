//! Membership of the coordinators' Raft group: `sheaf cluster members list`, `add`, `remove` and `transfer`.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use sheaf_cluster_runtime::connect::{ConnectionTarget, connect, split_addresses};
use sheaf_errors::ExitReason;
use sheaf_model_report::table::ColumnAlign;
use sheaf_proto::v1;
use sheaf_proto::v1::member_service_client::MemberServiceClient;
use tokio::task::JoinSet;

use super::{print, print_json};
use crate::cli::{ClusterRequestArgs, MembersCommand, OutputFormat};
use crate::connect::{connect_channel, resolve_connection};
use crate::error::CommandError;
use crate::render::{OutputStyle, key_value_list, table};

/// The time that the first answer of a member may take.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// The time for which the leader's answer is awaited after that of another member.
const LEADER_ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs a `sheaf cluster members` subcommand.
pub async fn members(command: MembersCommand) -> Result<ExitReason, CommandError> {
    match command {
        MembersCommand::List(request) => list(&request).await,
        MembersCommand::Add { member: (id, address), request } => add(id, address, &request).await,
        MembersCommand::Remove { id, request } => remove(id, &request).await,
        MembersCommand::Transfer { id, request } => transfer(id, &request).await,
    }
}

async fn list(request: &ClusterRequestArgs) -> Result<ExitReason, CommandError> {
    let group = ask_members(&resolve_connection(&request.connect)?.target).await?;
    match request.output {
        OutputFormat::Json => print_json(&group_json(&group)),
        OutputFormat::Table => print(&render_group(&group, &OutputStyle::stdout())),
    }
}

async fn add(id: u64, address: String, request: &ClusterRequestArgs) -> Result<ExitReason, CommandError> {
    let mut client = MemberServiceClient::new(connect_channel(&resolve_connection(&request.connect)?).await?);
    client.add_member(v1::AddMemberRequest { id, address: address.clone() }).await?;
    match request.output {
        OutputFormat::Json => print_json(&json!({"id": id, "address": address, "state": "added"})),
        OutputFormat::Table => print(&format!("node {id} at {address} is a voting member")),
    }
}

async fn remove(id: u64, request: &ClusterRequestArgs) -> Result<ExitReason, CommandError> {
    let mut client = MemberServiceClient::new(connect_channel(&resolve_connection(&request.connect)?).await?);
    // The server accepts an absent member, so that the call can be repeated. A mistyped ID is caught here.
    let group = client.list_members(v1::ListMembersRequest {}).await?.into_inner();
    if !group.members.iter().any(|member| member.id == id) {
        let message = format!("node {id} is not a member; `sheaf cluster members list` lists the members");
        return Err(CommandError::new(ExitReason::NotFound, message));
    }
    client.remove_member(v1::RemoveMemberRequest { id }).await?;
    match request.output {
        OutputFormat::Json => print_json(&json!({"id": id, "state": "removed"})),
        OutputFormat::Table => print(&format!("node {id} is no longer a member; stop its coordinator if it is still running")),
    }
}

async fn transfer(id: Option<u64>, request: &ClusterRequestArgs) -> Result<ExitReason, CommandError> {
    let connection = resolve_connection(&request.connect)?;
    let mut client = MemberServiceClient::new(connect_channel(&connection).await?);
    // The client chooses, so that a repeated request cannot move the leadership twice.
    let group = ask_members(&connection.target).await?;
    let is_candidate =
        |member: &&v1::MemberSummary| member.is_voter && member.is_reachable != Some(false) && Some(member.id) != group.leader;
    let id = id.or_else(|| Some(group.members.iter().filter(is_candidate).min_by_key(|member| member.lag)?.id));
    let id = id.ok_or_else(|| CommandError::new(ExitReason::Failed, "the group has no other reachable voter"))?;
    client.move_leader(v1::MoveLeaderRequest { id }).await?;
    let deadline = Instant::now() + ANSWER_TIMEOUT;
    while !ask_members(&connection.target).await.is_ok_and(|group| group.leader == Some(id)) {
        if Instant::now() >= deadline {
            let message = format!("node {id} was not elected; `sheaf cluster members list` shows the leader");
            return Err(CommandError::new(ExitReason::Failed, message));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    match request.output {
        OutputFormat::Json => print_json(&json!({"id": id, "state": "leader"})),
        OutputFormat::Table => print(&format!("node {id} is the leader")),
    }
}

/// Asks all listed coordinators, and returns the leader's view of the group or else the most recent one.
async fn ask_members(target: &ConnectionTarget) -> Result<v1::ListMembersResponse, CommandError> {
    let mut calls = JoinSet::new();
    for address in split_addresses(&target.address)? {
        calls.spawn(ask_member(ConnectionTarget { address, credentials: target.credentials.clone() }));
    }
    let (mut answers, mut last_error, mut timeout) = (Vec::new(), None, ANSWER_TIMEOUT);
    while let Ok(Some(call)) = tokio::time::timeout(timeout, calls.join_next()).await {
        match call.map_err(|error| CommandError::new(ExitReason::Failed, error.to_string()))? {
            Ok(group) if group.leader == Some(group.node_id) => return Ok(group),
            Ok(group) => {
                answers.push(group);
                timeout = LEADER_ANSWER_TIMEOUT;
            }
            // Keep an error that the user must fix, rather than the report that another member is down.
            Err(error) => {
                last_error = last_error.filter(|last: &CommandError| last.exit != ExitReason::Unreachable).or(Some(error))
            }
        }
    }
    let silence = || format!("no coordinator at {} answered within {} s", target.address, ANSWER_TIMEOUT.as_secs());
    let newest = answers.into_iter().max_by_key(|group| (group.term, group.leader.is_some()));
    newest.ok_or_else(|| last_error.unwrap_or_else(|| CommandError::new(ExitReason::Unreachable, silence())))
}

async fn ask_member(target: ConnectionTarget) -> Result<v1::ListMembersResponse, CommandError> {
    Ok(MemberServiceClient::new(connect(&target).await?).list_members(v1::ListMembersRequest {}).await?.into_inner())
}

fn role_name(group: &v1::ListMembersResponse, member: &v1::MemberSummary) -> &'static str {
    match (group.leader == Some(member.id), member.is_voter) {
        (true, _) => "leader",
        (false, true) => "follower",
        (false, false) => "learner",
    }
}

fn group_json(group: &v1::ListMembersResponse) -> Value {
    let member_json = |member: &v1::MemberSummary| {
        json!({
            "id": member.id,
            "address": member.address,
            "role": role_name(group, member),
            "reachable": member.is_reachable,
            "lag": member.lag,
        })
    };
    json!({
        "cluster_id": Some(&group.cluster_id).filter(|id| !id.is_empty()),
        "answered_by": group.node_id,
        "leader": group.leader,
        "term": group.term,
        "members": group.members.iter().map(member_json).collect::<Vec<_>>(),
    })
}

fn render_group(group: &v1::ListMembersResponse, style: &OutputStyle) -> String {
    if group.members.is_empty() {
        return format!("node {} has not joined a group yet; its log says what it is waiting for", group.node_id);
    }
    let or_dash = |text: &str| if text.is_empty() { "-".to_owned() } else { text.to_owned() };
    let leader = group.leader.map_or_else(|| "none".to_owned(), |id| format!("node {id}"));
    let summary = [("cluster".into(), or_dash(&group.cluster_id)), ("leader".into(), format!("{leader}, term {}", group.term))];
    let headers = [
        ("id", ColumnAlign::Right),
        ("address", ColumnAlign::Left),
        ("role", ColumnAlign::Left),
        ("reachable", ColumnAlign::Left),
        ("lag", ColumnAlign::Right),
    ];
    let member_row = |member: &v1::MemberSummary| {
        vec![
            member.id.to_string(),
            or_dash(&member.address),
            role_name(group, member).to_owned(),
            member.is_reachable.map_or("-", |is_reachable| if is_reachable { "yes" } else { "no" }).to_owned(),
            member.lag.map_or_else(|| "-".to_owned(), |lag| lag.to_string()),
        ]
    };
    let rows: Vec<Vec<String>> = group.members.iter().map(member_row).collect();
    let mut output = format!("{}\n{}", key_value_list(&summary, style), table(style, &headers, &rows));
    if group.leader != Some(group.node_id) {
        output
            .push_str(&format!("\nthis is the view of node {}, which is not the leader and may be out of date\n", group.node_id));
    }
    output
}
