//! Logs in to MySQL or MariaDB, with a password that may change while the process runs.
//!
//! Invariant: a password is kept until the server refuses it, so its file may change first, or be removed.

use std::path::{Path, PathBuf};
use std::sync::Mutex;

use holdfast_runtime::locks::lock;
use holdfast_runtime::secret::{Secret, SecretError};
use mysql_async::{Conn, Error, Opts, OptsBuilder};

const ACCESS_DENIED: u16 = 1045;

/// A password, and where to read it again.
pub struct MysqlPassword {
    text: String,
    secret: Secret,
    folder: PathBuf,
}

impl MysqlPassword {
    /// Relative file names start from `folder`.
    pub fn read(secret: &Secret, folder: &Path) -> Result<Self, SecretError> {
        Ok(Self { text: secret.reveal(folder)?, secret: secret.clone(), folder: folder.to_owned() })
    }
}

/// Shared by all pools of a server.
pub struct MysqlConnector {
    options: OptsBuilder,
    password: Mutex<Option<MysqlPassword>>,
}

impl MysqlConnector {
    pub fn new(options: OptsBuilder, password: Option<MysqlPassword>) -> Self {
        Self { options, password: Mutex::new(password) }
    }

    /// With the password that was read last.
    pub fn options(&self) -> OptsBuilder {
        self.options.clone().pass(lock(&self.password).as_ref().map(|it| it.text.clone()))
    }

    pub async fn connect(&self) -> Result<Conn, Error> {
        let tried = Opts::from(self.options());
        match Conn::new(tried.clone()).await {
            Err(Error::Server(error)) if error.code == ACCESS_DENIED && self.finds_other_than(tried.pass()) => {
                Conn::new(self.options()).await
            }
            result => result,
        }
    }

    fn finds_other_than(&self, refused: Option<&str>) -> bool {
        let mut known = lock(&self.password);
        let Some(password) = known.as_mut() else { return false };
        // If it cannot be read, the server's refusal is reported.
        if let Ok(text) = password.secret.reveal(&password.folder) {
            password.text = text;
        }
        refused != Some(password.text.as_str())
    }
}
