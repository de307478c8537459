//! For tests: a listener in memory that answers ApiVersions as a node would, and nothing else.

use std::net::SocketAddr;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::net::{Conn, Listener, Net};
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::frame::{RequestFrame, encode_response};
use ottla_protocol::messages::api_versions_request::ApiVersionsRequest;
use ottla_protocol::messages::api_versions_response::{
    ApiVersion, ApiVersionsResponse, SupportedFeatureKey,
};
use ottla_protocol::messages::response_header::ResponseHeader;
use ottla_protocol::wire::writer::Writer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::memory::MemoryEnv;
use crate::memory::net::MemoryConn;

pub const CLUSTER: &str = "ours";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Broker,
    Controller,
    /// Accepts any identity.
    KafkaController,
    /// Knows no version with an identity.
    OldBroker,
    /// A proxy without a node: accepts connections, and closes them.
    EmptyProxy,
}

/// Listens until the task is aborted; its connections stay open. Responses have `id` as their throttle time.
pub async fn start(env: &MemoryEnv, port: u16, id: i32, kind: Kind) -> <MemoryEnv as Env>::Task {
    let listener = env.net().listen(SocketAddr::from(([127, 0, 0, 1], port))).await.unwrap();
    let tasks = env.clone();
    env.spawn("fake-node", async move {
        while let Ok(conn) = listener.accept().await {
            if kind != Kind::EmptyProxy {
                tasks.spawn("fake-connection", serve(conn, id, kind));
            }
        }
    })
}

async fn serve(conn: MemoryConn, id: i32, kind: Kind) {
    let (mut reader, mut writer) = conn.split();
    let version_max = if kind == Kind::OldBroker { 4 } else { 5 };
    let row =
        |key: ApiKey, max_version| ApiVersion { api_key: key.code(), min_version: 0, max_version };
    while let Ok(len) = reader.read_u32().await {
        let mut frame = vec![0; len as usize];
        reader.read_exact(&mut frame).await.unwrap();
        let frame = RequestFrame::decode(Bytes::from(frame)).unwrap();
        let (mut version, correlation_id) = (frame.version, frame.correlation_id);
        let request: ApiVersionsRequest = frame.body().unwrap();
        let mut response = ApiVersionsResponse { throttle_time_ms: id, ..Default::default() };
        response.api_keys.push(row(ApiKey::ApiVersions, version_max));
        if matches!(kind, Kind::Controller | Kind::KafkaController) {
            response.api_keys.push(row(ApiKey::Vote, 0));
            response.api_keys.push(row(ApiKey::BrokerHeartbeat, 0));
            response.supported_features.push(SupportedFeatureKey {
                name: "kraft.version".into(),
                min_version: 0,
                max_version: 1,
            });
        }
        let is_other =
            request.cluster_id.is_some_and(|it| &*it != CLUSTER || request.node_id != id);
        if version > version_max {
            (version, response.error_code) = (0, ErrorCode::UnsupportedVersion.code());
        } else if is_other && kind != Kind::KafkaController {
            response.error_code = ErrorCode::RebootstrapRequired.code();
        }
        let header = ResponseHeader { correlation_id, ..ResponseHeader::default() };
        let frame =
            encode_response(&mut Writer::new(), ApiKey::ApiVersions, version, header, &response);
        if writer.write_all(&frame.unwrap().to_bytes()).await.is_err() {
            return;
        }
    }
}
