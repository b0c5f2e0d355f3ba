//! Which server wrote a log file, as its first event says. Pure.
//!
//! Invariant: a version that cannot be read is the oldest, of which nothing is taken for granted.

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ServerVersion {
    pub is_maria: bool,
    numbers: [u32; 3],
}

impl ServerVersion {
    /// `body` is that of a format description: the log's version in two bytes, then the server's as a text of 50.
    pub fn of(body: &[u8]) -> Self {
        let text = String::from_utf8_lossy(body.get(2..52).unwrap_or_default());
        let mut parts = text.split(|c: char| !c.is_ascii_digit());
        let numbers = [(); 3].map(|()| parts.next().and_then(|part| part.parse().ok()).unwrap_or(0));
        Self { is_maria: text.contains("MariaDB"), numbers }
    }

    /// Does `lock tables` wait for a prepared XA transaction, even if its client is gone?
    pub fn locks_for_prepared(self) -> bool {
        !self.is_maria && self.numbers >= [8, 0, 13]
    }
}
