//! Queries from the shell to the masters. Each query is sent to the leader, and repeated with each
//! heartbeat until the leader answers.

use std::collections::BTreeMap;

use wire::query::AnyQuery;
use wire::{Answer, Error, ErrorCode, Query, Record, detail_text};

use super::Worker;
use super::event::{Action, Refusal};

/// Unanswered queries, by number.
#[derive(Debug, Default)]
pub(super) struct Queries(BTreeMap<u64, AnyQuery>);

impl Worker {
    pub(super) fn on_ask(&mut self, request: u64, query: AnyQuery, actions: &mut Vec<Action>) {
        self.queries.0.insert(request, query);
        self.send_queries(request, actions);
    }

    /// Sends the queries numbered `first` and higher.
    pub(super) fn send_queries(&self, first: u64, actions: &mut Vec<Action>) {
        let Some(leader) = self.masters.leader() else {
            return;
        };
        for (request, query) in self.queries.0.range(first..) {
            self.send(
                leader,
                Query {
                    request: *request,
                    ..Query::DEFAULT
                },
                &query.to_record(),
                actions,
            );
        }
    }

    pub(super) fn on_answer(&mut self, fixed: &Answer, body: &[u8], actions: &mut Vec<Action>) {
        let request = fixed.request;
        if self.queries.0.remove(&request).is_some() {
            actions.push(Action::Answered {
                request,
                answer: Ok(body.to_vec()),
            });
        }
    }

    /// Handles a refused query. If the refusal is temporary, the query is repeated.
    pub(super) fn on_query_refused(
        &mut self,
        error: &Error,
        detail: &[u8],
        actions: &mut Vec<Action>,
    ) {
        let code = ErrorCode::from_number(error.code);
        let is_early = matches!(
            code,
            Some(
                ErrorCode::NotLeader
                    | ErrorCode::NotReady
                    | ErrorCode::Busy
                    | ErrorCode::NotRegistered
            )
        );
        if !is_early && self.queries.0.remove(&error.request).is_some() {
            actions.push(Action::Answered {
                request: error.request,
                answer: Err(Refusal {
                    code,
                    detail: detail_text(detail),
                }),
            });
        }
    }
}
