//! Signs a person in. It asks the provider for no more than the mesh's scopes, and adapts if that is not enough.

use std::time::Duration;

use api_client::{Builder, Error};
use api_https::oidc::{Application, FlowError, OFFLINE_ACCESS, SignIn};
use proto::v1::{ListActionsRequest, ListActionsResponse};
use tokio::time::{Instant, timeout};

use super::browser::{Callback, open_browser};
use crate::{
    app::App,
    failure::Failure,
    login::{LoginFile, Provider, Session, flow_error},
    output::sanitize,
};

/// The longest wait for a person to sign in.
const SIGN_IN_WITHIN: Duration = Duration::from_secs(15 * 60);

/// A login that the mesh has accepted, and its rights.
type Accepted = (Session, ListActionsResponse);

/// One run of `mesh login`.
pub struct Flow {
    provider: Provider,
    application: Application,
    /// A node's time at `began`, in seconds since 1970.
    began_s: Option<u64>,
    began: Instant,
    /// The listener of the code flow. The device flow has none.
    callback: Option<Callback>,
    opens_browser: bool,
}

impl Flow {
    /// Prepares the device flow.
    pub async fn new(provider: Provider, now_s: Option<u64>) -> Result<Self, Failure> {
        Ok(Self {
            began: Instant::now(),
            began_s: now_s,
            application: provider
                .discover()
                .await
                .map_err(|error| flow_error("sign in", &error))?,
            provider,
            callback: None,
            opens_browser: false,
        })
    }

    /// Switches to the code flow. Port 0 picks a free one.
    pub async fn use_browser(&mut self, port: u16, opens_browser: bool) -> Result<(), Failure> {
        let callback = Callback::listen(port).await.map_err(|error| {
            let detail = format!("cannot listen for the browser on 127.0.0.1: {error}");
            Failure::usage(detail, "choose another --port, or use --device")
        })?;
        (self.callback, self.opens_browser) = (Some(callback), opens_browser);
        Ok(())
    }

    /// Signs in, and stores the login. One that the mesh refuses does not replace the earlier one.
    pub async fn run(mut self, app: &mut App<'_>, file: &LoginFile) -> Result<Accepted, Failure> {
        let result = timeout(SIGN_IN_WITHIN, self.negotiate(app, file)).await;
        if let Some(callback) = self.callback {
            callback.close().await;
        }
        let detail = "cannot sign in: the browser did not return within 15 minutes";
        result.map_err(|_| Error::deadline(detail, "if the browser runs on another machine, use --device"))?
    }

    /// Repeats the sign-in at most once for each of three causes.
    async fn negotiate(&mut self, app: &mut App<'_>, file: &LoginFile) -> Result<Accepted, Failure> {
        let mut sign_in = SignIn {
            scopes: self.provider.scopes.clone(),
            now_s: None,
            is_fresh: false,
            asks_consent: false,
        };
        let mut stored = None;
        loop {
            sign_in.now_s = self.began_s.map(|time| time + self.began.elapsed().as_secs());
            let is_offline = has_offline_access(&sign_in.scopes) && !self.application.lacks_offline_access();
            let session = match self.obtain(app, &sign_in).await {
                Ok(session) => session,
                Err(error) if is_offline && stored.is_none() && refuses_offline_access(&error) => {
                    sign_in.scopes.retain(|scope| scope != OFFLINE_ACCESS);
                    continue;
                }
                Err(error) => return stored.ok_or_else(|| flow_error("sign in", &error).into()),
            };
            let builder = Builder::from_context(&app.context()?)?.token(session.id_token.clone().into());
            let rights = match app.build_client(builder)?.list_actions(ListActionsRequest {}).await {
                Err(error) if error.code() == "credential_expired" && !sign_in.is_fresh => {
                    app.streams
                        .eprint("The mesh refuses your earlier sign-in at the provider, so sign in again.");
                    sign_in.is_fresh = true;
                    continue;
                }
                rights => rights?.message,
            };
            file.lock().await?.store(&session)?;
            // By OpenID Connect Core §11, a provider may drop the scope unless it is told to ask for consent.
            let is_dropped =
                is_offline && session.refresh_token.is_none() && !has_offline_access(&session.provider.scopes);
            if !is_dropped || stored.is_some() || self.callback.is_none() {
                return Ok((session, rights));
            }
            app.streams
                .eprint("To stay signed in, give your consent in the browser.");
            (sign_in.asks_consent, sign_in.is_fresh, stored) = (true, false, Some((session, rights)));
        }
    }

    /// Runs the code flow or the device flow once.
    async fn obtain(&mut self, app: &mut App<'_>, sign_in: &SignIn) -> Result<Session, FlowError> {
        let (tokens, nonce) = if let Some(callback) = &mut self.callback {
            let (url, request) = self.application.begin_code_flow(callback.url.clone(), sign_in)?;
            if !callback.send_browser_to(&url).await {
                app.streams.eprint(&format!(
                    "To sign in, open this address in a browser on this machine:\n\n  {url}\n"
                ));
                if self.opens_browser {
                    open_browser(&url);
                }
            }
            let code = callback.code(&request.state).await?;
            (
                self.application.exchange_code(&request, &code).await?,
                Some(request.nonce),
            )
        } else {
            let request = self.application.begin_device_flow(sign_in).await?;
            let (url, code) = (request.url(), request.user_code());
            app.streams.eprint(&format!(
                "To sign in, open {url} and enter the code {}",
                sanitize(&code)
            ));
            (self.application.finish_device_flow(&request).await?, None)
        };
        let provider = Provider {
            scopes: tokens.scopes.as_ref().unwrap_or(&sign_in.scopes).clone(),
            ..self.provider.clone()
        };
        Session::new(provider, tokens, nonce.as_deref())
    }
}

fn has_offline_access(scopes: &[String]) -> bool {
    scopes.iter().any(|scope| scope == OFFLINE_ACCESS)
}

fn refuses_offline_access(error: &FlowError) -> bool {
    error.is("invalid_scope")
        || matches!(error, FlowError::Refused { description, .. } if description.to_ascii_lowercase().contains("offline"))
}
