//! The user of a personal gateway, and how requests prove that they come from that user.
//!
//! On a TCP port, a random token is the first segment of every path. The token is valid only as
//! long as the process that listens on the port, so it is worthless to a process that binds the
//! port later. A cookie would not be safe: browsers send it to every port of a host. On a Unix
//! socket, the permissions of the socket's directory keep other users out.

use axum::extract::Request;
use wire::ErrorCode;

use crate::access::bearer;
use crate::problem::Problem;
use crate::token::TokenOwner;

/// The user that a personal gateway acts for, and the token that requests must present.
pub(crate) struct Person {
    pub(crate) caller: TokenOwner,
    /// `None` on a Unix socket.
    pub(crate) token: Option<String>,
    /// Called after a job was submitted.
    pub(crate) on_submitted: Box<dyn Fn() + Send + Sync>,
}

impl Person {
    /// Fails unless the request has the token, in its path or in its `Authorization` header.
    pub(crate) fn admit(&self, request: &Request) -> Result<(), Problem> {
        let Some(token) = &self.token else {
            return Ok(());
        };

        // Comparing hashes takes the same time for all wrong tokens.
        let is_token = |text: &str| {
            content::hash_bytes(text.as_bytes()) == content::hash_bytes(token.as_bytes())
        };
        let in_path = request.uri().path().split('/').nth(1);
        if in_path
            .into_iter()
            .chain(bearer(request.headers()))
            .any(is_token)
        {
            return Ok(());
        }
        Err(Problem::new(
            ErrorCode::Unauthorized,
            "this address lacks the token of zg ui",
        )
        .hint("Open the address that zg ui has printed"))
    }
}
