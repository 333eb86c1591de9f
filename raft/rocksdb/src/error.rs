//! Maps RocksDB errors to engine errors.

use std::io;

use raft::engine::EngineError;
use rocksdb::ErrorKind;

/// `context` names the failed operation. RocksDB's own message names the file.
pub(crate) fn to_engine_error(context: &str, error: rocksdb::Error) -> EngineError {
    let message = error.to_string();
    match error.kind() {
        ErrorKind::Corruption => EngineError::corrupt(context, message),
        ErrorKind::IOError if message.contains("While lock file") || message.contains("lock hold by") => {
            EngineError::Incompatible {
                place: context.to_owned(),
                detail: format!("in use by another process ({message})"),
            }
        }
        ErrorKind::InvalidArgument if message.contains("olumn famil") => EngineError::Incompatible {
            place: context.to_owned(),
            detail: format!("has tables that this release does not support ({message})"),
        },
        // The directory exists and was fully created, so a file that the other files refer to has been lost.
        ErrorKind::IOError if message.contains("No such file") => EngineError::corrupt(context, message),
        ErrorKind::IOError if message.contains("No space left") => {
            EngineError::io(context, io::Error::new(io::ErrorKind::StorageFull, message))
        }
        _ => EngineError::io(context, io::Error::other(message)),
    }
}
