//! The file in which a query node keeps the records of its alerts.
//!
//! Invariant: it is replaced as a whole. One that cannot be read counts as empty, with a warning: the other query nodes have the records, too.

use std::path::PathBuf;

use holdfast_model::codec;
use holdfast_runtime::durable;
use tracing::warn;

use super::board::StoredBoard;

const FILE: &str = "records";
/// Grows with every change of the file's form.
const FORM: u32 = 1;

pub struct BoardFile {
    folder: PathBuf,
}

impl BoardFile {
    pub fn new(folder: PathBuf) -> Self {
        Self { folder }
    }

    pub fn may_exist(&self) -> bool {
        self.folder.exists()
    }

    pub fn read(&self) -> StoredBoard {
        let file = self.folder.join(FILE);
        let read = match std::fs::read(&file) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return StoredBoard::default(),
            Err(error) => Err(error.to_string()),
            Ok(bytes) => match codec::decode("alerts", &bytes) {
                Ok((FORM, board)) => Ok(board),
                Ok((form, _)) => Err(format!("a later release has written it, in form {form}")),
                Err(error) => Err(error.to_string()),
            },
        };
        read.unwrap_or_else(|error| {
            warn!(file = %file.display(), error, "cannot read the states of alerts; unless another query node has them, they start from scratch");
            StoredBoard::default()
        })
    }

    pub fn write(&self, board: &StoredBoard) -> Result<(), String> {
        let file = self.folder.join(FILE);
        durable::create_dir_if_missing(&self.folder)
            .and_then(|()| durable::replace(&file, &codec::encode(&(FORM, board))))
            .map_err(|error| format!("cannot write {}: {error}", file.display()))
    }
}
