//! The rules by which `table` says who may use an API, and how a request is held to them.

use std::sync::Arc;

use ottla_base::types::TopicId;
use ottla_metadata::authorizer::Access;
use ottla_metadata::image::MetadataImage;
use ottla_metadata::topic::Topic;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::wire::Request;
use ottla_security::acl::{Operation, ResourceType};

use crate::api::refusals::Refusable;
use crate::api::table::Api;
use crate::api::{ReceivedRequest, RequestContext, Response};

/// Who checks the operations that a row of the table lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// Anybody may use the API.
    Open,
    /// One of the operations is needed on the cluster. Without it the handler is not called.
    Whole,
    /// The handler gets an `Access`, and checks each item of the request.
    Each,
}

impl Rule {
    /// Evaluated for each row when the table is compiled.
    pub(super) const fn checked(self, mut operations: &[(Operation, ResourceType)]) -> Rule {
        let is_open = matches!(self, Rule::Open);
        assert!(is_open == operations.is_empty(), "an API that is not open names its operations");
        while let (Rule::Whole, [(_, kind), rest @ ..]) = (self, operations) {
            assert!(matches!(kind, ResourceType::Cluster), "a whole request needs the cluster");
            operations = rest;
        }
        self
    }
}

impl Api {
    /// The operation that the controller requires on the cluster, if the rule is `Whole`.
    pub(super) fn required_operation(key: ApiKey) -> Option<Operation> {
        let api = Api::find(key.code()).filter(|api| api.rule == Rule::Whole)?;
        api.authorization.last().map(|(operation, _)| *operation)
    }
}

/// How a request names a topic.
#[derive(Clone, Copy)]
pub(super) enum TopicRef<'a> {
    Name(&'a str),
    Id(TopicId),
}

impl<'a> TopicRef<'a> {
    pub fn new(by_id: bool, id: TopicId, name: &'a str) -> TopicRef<'a> {
        if by_id { TopicRef::Id(id) } else { TopicRef::Name(name) }
    }

    /// Who is denied a name does not learn whether the topic exists.
    pub fn find<'i>(
        self,
        image: &'i MetadataImage,
        access: &Access,
        operation: Operation,
    ) -> Result<&'i Arc<Topic>, ErrorCode> {
        match self {
            TopicRef::Name(name) => {
                access.check_topic(operation, name)?;
                image.topic(name).ok_or(ErrorCode::UnknownTopicOrPartition)
            }
            TopicRef::Id(id) => {
                let topic = image.topic_by_id(id).ok_or(ErrorCode::UnknownTopicId)?;
                access.check_topic(operation, &topic.name).map(|()| topic)
            }
        }
    }
}

impl RequestContext {
    /// What the client may do now. In an envelope the client is the one that it names, not its sender.
    pub(super) fn access(&self, api: ApiKey) -> Access {
        match &self.forwarded_for {
            Some(caller) => self.broker.access(&caller.principal(), caller.address, api.name()),
            None => {
                let client = &self.client;
                let access = self.broker.access(client.principal(), client.peer.ip(), api.name());
                access.observed_by(&client.record)
            }
        }
    }

    /// For an API with the rule `Whole`.
    pub(super) fn check_whole(&self, api: ApiKey) -> Result<(), ErrorCode> {
        if !self.broker.authorizer().is_enabled() {
            return Ok(());
        }
        check_whole(&self.access(api), api)
    }

    /// Has missing topics created as if the client had asked for them.
    pub(super) fn create_missing_topics<'a>(&self, names: impl Iterator<Item = &'a str>) {
        let has_rules =
            self.broker.authorizer().is_enabled() || self.broker.client_throttle().is_active();
        let caller = has_rules.then(|| self.caller());
        self.broker.create_missing_topics_for(caller, names);
    }
}

fn check_whole(access: &Access, api: ApiKey) -> Result<(), ErrorCode> {
    let row = Api::find(api.code()).filter(|row| row.rule == Rule::Whole);
    let operations = row.expect("only these are checked as a whole").authorization;
    let ((last, _), others) = operations.split_last().expect("the table was checked");
    match others.iter().any(|(operation, _)| access.allows_cluster(*operation)) {
        true => Ok(()),
        false => access.check_cluster(*last),
    }
}

impl ReceivedRequest {
    /// As `serve`, for an API with the rule `Whole`.
    pub(super) async fn serve_whole<Q, F>(
        self,
        handler: impl FnOnce(RequestContext, Q) -> F,
    ) -> Response
    where
        Q: Refusable,
        F: Future<Output = Q::Response>,
    {
        let guarded = |ctx: RequestContext, request: Q| async move {
            match ctx.check_whole(Q::API) {
                Ok(()) => handler(ctx, request).await,
                Err(code) => request.refused(code),
            }
        };
        self.serve(guarded).await
    }

    /// As `serve`, for an API with the rule `Each`.
    pub(super) async fn serve_each<Q, F>(
        self,
        handler: impl FnOnce(RequestContext, Q, Access) -> F,
    ) -> Response
    where
        Q: Request,
        F: Future<Output = Q::Response>,
    {
        let with_access = |ctx: RequestContext, request: Q| {
            let access = ctx.access(Q::API);
            handler(ctx, request, access)
        };
        self.serve(with_access).await
    }
}
