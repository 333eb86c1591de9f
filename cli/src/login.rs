//! A person's login at a sign-on provider: its tokens, their file, and their refresh.

mod file;
mod refresh;
mod session;

pub use file::LoginFile;
pub use refresh::Refresher;
pub use session::{Provider, Session, flow_error};
