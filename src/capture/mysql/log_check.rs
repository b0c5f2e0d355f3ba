//! Checks that a server still has the log that was read.
//!
//! Invariant: the check reaches as far as any owner has published, also beyond the checkpoint.

use super::files;
use super::session::ServerSession;
use super::source::MysqlSource;
use crate::binlog::identity::{FileHeader, LogIdentity};
use crate::blocking_error::{BlockingError, BlockingErrorKind, WorkError};
use crate::checkpoint::resume::Resume;
use crate::interface::Published;
use crate::position::{LogName, LogPlace};

/// It ends any other stream of this source.
pub async fn file_header(source: &MysqlSource, log: &LogName, file: u32) -> Result<FileHeader, WorkError> {
    let mut stream = source.stream(source.client.connect().await?, log, LogPlace::new(file, 4)).await?;
    // A rotate event comes first.
    for _ in 0..2 {
        if let Some(header) = FileHeader::of(&stream.next_in_time(&source.settings).await?.event()) {
            stream.close(&source.client).await;
            return Ok(header);
        }
    }
    Err(BlockingError::lost_log(format!("{} has no header", log.file(file))).into())
}

pub async fn identity_at(source: &MysqlSource, log: &LogName, end: LogPlace) -> Result<LogIdentity, WorkError> {
    Ok(LogIdentity { end, created_s: file_header(source, log, end.file).await?.created_s })
}

pub async fn check_same_log(
    session: &mut ServerSession,
    from: &Resume,
    published: Published<'_>,
) -> Result<(), WorkError> {
    let (source, log) = (&session.source, &from.log);
    let ends = files(&source.client, &mut session.conn, log).await?;
    check_retained(&ends, log, from.place)?;
    let Some(known) = from.identity.filter(|known| known.end.file >= ends[0].file) else { return Ok(()) };
    check_retained(&ends, log, known.end)?;
    let other = |file| {
        BlockingError::lost_log(format!(
            "{} may be another file than was read, as after a restore or a reset",
            log.file(file)
        ))
    };
    if identity_at(source, log, known.end).await? != known {
        return Err(other(known.end.file).into());
    }
    // Without a later file, the server has been running ever since.
    if ends.iter().all(|end| end.file <= known.end.file) {
        return Ok(());
    }
    let published = LogPlace::of(published.await.position).max(known.end);
    check_retained(&ends, log, published)?;
    // Which files of these names an earlier owner has read is not known. Without a snapshot, that doubt would stop the source.
    for file in (known.end.file + 1..=published.file).filter(|_| source.can_read) {
        if file_header(source, log, file).await?.is_after_start {
            return Err(other(file).into());
        }
    }
    Ok(())
}

/// `ends`: those of the log's files.
fn check_retained(ends: &[LogPlace], log: &LogName, place: LogPlace) -> Result<(), BlockingError> {
    let (first, last) = ends.first().zip(ends.last()).ok_or_else(super::no_log)?;
    let (name, offset) = (log.file(place.file), place.offset);
    if place.file < first.file {
        let reason = format!(
            "the server purged its log from {name} at {offset} up to {}: the changes in between are lost",
            log.file(first.file)
        );
        let kind = BlockingErrorKind::Purged { first: LogPlace::new(first.file, 4) };
        return Err(
            BlockingError::new(kind, reason, "the command `pass` continues there and leaves a permanent gap").at(place)
        );
    }
    let end = ends.iter().find(|end| end.file == place.file).unwrap_or(last);
    if end.file != place.file || offset > end.offset {
        let reason =
            format!("the server's log ends at {} in {}, before {offset} in {name}", end.offset, log.file(end.file));
        return Err(BlockingError::lost_log(reason));
    }
    Ok(())
}
