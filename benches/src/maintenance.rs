//! Requests to the maintenance service that several measurements use.

use cairn_client::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use cairn_client::proto::etcdserverpb::{SnapshotRequest, StatusRequest, StatusResponse};
use tonic::Status;

use crate::connection::Connection;
use crate::error::BenchError;
use crate::unary::UnaryClient;

const STATUS: &str = "/etcdserverpb.Maintenance/Status";

/// Reads a complete snapshot, discards it, and returns its size in bytes.
pub(crate) async fn snapshot(maintenance: MaintenanceClient<Connection>) -> Result<u64, Status> {
    let mut maintenance = maintenance.max_decoding_message_size(usize::MAX);
    let mut chunks = maintenance.snapshot(SnapshotRequest {}).await?.into_inner();
    let mut bytes = 0;
    while let Some(chunk) = chunks.message().await? {
        bytes += chunk.blob.len() as u64;
    }
    Ok(bytes)
}

/// Returns the size of a member's database.
pub(crate) async fn database_bytes(member: &UnaryClient) -> Result<u64, BenchError> {
    let status = member.request::<StatusResponse>(STATUS, &StatusRequest {}).await;
    Ok(status.map_err(BenchError::prepare("reading the database size"))?.db_size.unsigned_abs())
}
