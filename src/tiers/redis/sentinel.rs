//! Asks Redis Sentinel where the primary is.
//!
//! Invariant: the answer is only a hint, since a sentinel may have missed a failover. The dialer checks that the server is a primary, and
//! chained writes notice what it has lost (design §5).

use ::redis::{AsyncConnectionConfig, Client, ConnectionAddr, RedisResult, cmd};

/// With TLS if the sentinel has it. `None`: it knows no such name.
pub async fn primary(
    sentinel: &Client,
    name: &str,
    config: &AsyncConnectionConfig,
) -> RedisResult<Option<ConnectionAddr>> {
    let mut connection = sentinel.get_multiplexed_async_connection_with_config(config).await?;
    let found: Option<(String, u16)> =
        cmd("SENTINEL").arg("GET-MASTER-ADDR-BY-NAME").arg(name).query_async(&mut connection).await?;
    Ok(found.map(|(host, port)| match sentinel.get_connection_info().addr().clone() {
        ConnectionAddr::TcpTls { insecure, tls_params, .. } => {
            ConnectionAddr::TcpTls { host, port, insecure, tls_params }
        }
        _ => ConnectionAddr::Tcp(host, port),
    }))
}
