//! Where requests come from: the sites whose pages may send them, and the proxies that pass them on. Pure.
//!
//! Invariant: an origin is allowed only if it is listed. An address in `X-Forwarded-For` counts only if a trusted proxy has added it.

use core::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// A site as browsers name it, such as `https://shop.example`; or `*`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct SiteOrigin(String);

/// An address, or a network such as `10.0.0.0/8`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ProxyNetwork(IpNet);

impl TryFrom<String> for SiteOrigin {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let origin = text.trim_end_matches('/').to_ascii_lowercase();
        let (host, usual_port) = match origin.split_once("://") {
            _ if origin == "*" => return Ok(Self(origin)),
            Some(("https", host)) => (host, ":443"),
            Some(("http", host)) => (host, ":80"),
            _ => ("", ""),
        };
        if host.is_empty() || !host.chars().all(|it| it.is_ascii_alphanumeric() || ".-:[]".contains(it)) {
            return Err(format!(
                "'{text}' is not an origin such as https://shop.example, without a path; or \"*\" for all"
            ));
        }
        // Browsers leave the usual port out.
        Ok(Self(origin.strip_suffix(usual_port).unwrap_or(&origin).to_owned()))
    }
}

impl SiteOrigin {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn is_any(&self) -> bool {
        self.0 == "*"
    }

    pub fn allows(&self, origin: &[u8]) -> bool {
        self.is_any() || self.0.as_bytes() == origin
    }
}

impl TryFrom<String> for ProxyNetwork {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let network = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
        network.map(Self).map_err(|_| format!("'{text}' is neither an address nor a network such as 10.0.0.0/8"))
    }
}

impl ProxyNetwork {
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }
}

impl From<ProxyNetwork> for String {
    fn from(network: ProxyNetwork) -> Self {
        network.0.to_string()
    }
}

/// The last address before the trusted proxies. Those before it are whatever the client has claimed.
pub fn client_address(peer: IpAddr, forwarded_for: &str, trusted: &[ProxyNetwork]) -> IpAddr {
    let (mut client, mut earlier) = (peer.to_canonical(), forwarded_for.rsplit(',').map(str::trim));
    while trusted.iter().any(|network| network.contains(client)) {
        let address = |text: &str| text.parse().or_else(|_| text.parse::<SocketAddr>().map(|it| it.ip())).ok();
        let Some(before) = earlier.next().and_then(address) else { break };
        client = before.to_canonical();
    }
    client
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_is_compared_as_browsers_write_it() {
        let origin = |text: &str| SiteOrigin::try_from(text.to_owned());
        let shop = origin("https://Shop.example:443/").expect("an origin");
        assert!(shop.allows(b"https://shop.example"));
        for other in ["http://shop.example", "https://shop.example.evil.example", "https://shop.example:8443", "null"] {
            assert!(!shop.allows(other.as_bytes()), "{other}");
        }
        for wrong in
            ["shop.example", "https://", "https://shop.example/app", "https://*.example", "https://a; script-src *"]
        {
            assert!(origin(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_client_cannot_choose_its_address() {
        let trusted = ["10.0.0.0/8", "::1"].map(|text| ProxyNetwork::try_from(text.to_owned()).expect("a network"));
        for (peer, forwarded_for, client) in [
            ("192.0.2.1", "198.51.100.7", "192.0.2.1"),
            ("10.1.1.1", "203.0.113.9, 198.51.100.7", "198.51.100.7"),
            ("::1", "198.51.100.7:4711, 10.2.2.2", "198.51.100.7"),
            ("::ffff:10.1.1.1", "198.51.100.7", "198.51.100.7"),
            ("10.1.1.1", "198.51.100.7, unknown", "10.1.1.1"),
            ("10.1.1.1", "", "10.1.1.1"),
        ] {
            assert_eq!(client_address(peer.parse().expect("an address"), forwarded_for, &trusted).to_string(), client);
        }
    }
}
