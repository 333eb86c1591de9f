//! Supplies the login's ID token to the SDK, and refreshes it.
//!
//! A provider may accept each refresh token only once, and end the login if it sees one again. So a refresh runs under
//! the file's lock, and other commands use its result.

use std::{pin::Pin, sync::Arc, time::Duration};

use api_client::{Error, TokenSource};
use api_https::oidc::FlowError;
use secrecy::SecretString;
use tokio::{sync::Mutex, time::Instant};
use tonic::Code;

use super::{
    file::LoginFile,
    session::{Session, flow_error, now_ms},
};

/// After a failed refresh, commands use a token that is still valid for this long before one tries again.
const POSTPONE_MS: i64 = 30_000;
/// The pause after a failure, so that a reconnecting watch does not flood the provider.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The token source of a login.
pub struct Refresher {
    file: LoginFile,
    /// The earliest time of this process's next refresh.
    retry_at: Arc<Mutex<Instant>>,
}

impl Refresher {
    pub fn new(file: LoginFile) -> Self {
        Self {
            file,
            retry_at: Arc::new(Mutex::new(Instant::now())),
        }
    }

    async fn session(&self) -> Result<Session, Error> {
        let session = self.file.load()?;
        if now_ms() < session.refresh_at_ms {
            return Ok(session);
        }
        let (file, mut retry_at) = (self.file.clone(), Arc::clone(&self.retry_at).lock_owned().await);
        // The task outlives a cancelled call, which would otherwise lose the new refresh token.
        let task = tokio::spawn(async move {
            tokio::time::sleep_until(*retry_at).await;
            let result = refresh_file(&file).await;
            result.inspect_err(|_| *retry_at = Instant::now() + RETRY_DELAY)
        });
        let failed = |error| {
            Error::local(
                "internal",
                Code::Internal,
                format!("cannot refresh the login: {error}"),
                "",
            )
        };
        task.await.map_err(failed)?
    }
}

impl TokenSource for Refresher {
    fn token(&self) -> Pin<Box<dyn Future<Output = Result<SecretString, Error>> + Send + '_>> {
        Box::pin(async { Ok(self.session().await?.id_token.into()) })
    }
}

async fn refresh_file(file: &LoginFile) -> Result<Session, Error> {
    let locked = file.lock().await?;
    let mut session = file.load()?;
    if now_ms() < session.refresh_at_ms {
        return Ok(session);
    }
    let failure = match refresh(&mut session).await {
        Ok(true) => None,
        Ok(false) if now_ms() < session.expires_at_ms => {
            session.refresh_at_ms = session.expires_at_ms;
            None
        }
        Ok(false) => Some(ended("it has expired, and the provider does not renew its ID token")),
        Err(error) if error.is("invalid_grant") => {
            (session.refresh_token, session.expires_at_ms) = (None, 0);
            Some(ended(&error.to_string()))
        }
        Err(_) if now_ms() < session.expires_at_ms => {
            session.refresh_at_ms = session.expires_at_ms.min(now_ms() + POSTPONE_MS);
            None
        }
        Err(error) => Some(flow_error("refresh the login", &error)),
    };
    locked.store(&session)?;
    failure.map_or(Ok(session), Err)
}

/// Returns true if the login has a new ID token. It keeps each new refresh token, even if it then fails.
async fn refresh(session: &mut Session) -> Result<bool, FlowError> {
    let Some(refresh_token) = &mut session.refresh_token else {
        return Ok(false);
    };
    let application = session.provider.discover().await?;
    // Some providers send an ID token only if the request names `openid` again. Others refuse scopes in it.
    for scopes in [Vec::new(), session.provider.scopes.clone()] {
        let mut tokens = match application.refresh(refresh_token, &scopes).await {
            Err(FlowError::Refused { .. }) if !scopes.is_empty() => break,
            result => result?,
        };
        *refresh_token = tokens.refresh_token.get_or_insert(refresh_token.clone()).clone();
        if tokens.id_token.is_some() {
            *session = Session::new(session.provider.clone(), tokens, None)?;
            return Ok(true);
        }
    }
    Ok(false)
}

fn ended(why: &str) -> Error {
    let detail = format!("cannot use the login: {why}");
    Error::local("credential_expired", Code::Unauthenticated, detail, "run `mesh login`")
}
