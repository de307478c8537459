//! Tables of requests that are wrong in one way each, with the error code that Kafka has for it.

use std::collections::BTreeMap;
use std::fmt::Debug;

use ottla_client::{Client, ClientOptions};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::wire::Request;
use ottla_sim_plan::CONTROLLER_PORT;
use ottla_sim_workload::BROKER_PORT;
use ottla_sim_world::net::address_of;

use super::{Boxed, Drills, Outcome, expect};

/// What makes a valid request wrong, and the error for that.
pub type Case<'a, R> = (&'a (dyn Fn(&mut R) + Sync), ErrorCode);

/// Who is asked, and in which version.
#[derive(Clone, Copy)]
pub struct Target {
    node: usize,
    port: u16,
    version_max: i16,
}

impl Target {
    pub fn broker(node: usize) -> Target {
        Target { node, port: BROKER_PORT, version_max: i16::MAX }
    }

    pub fn controller(node: usize) -> Target {
        Target { port: CONTROLLER_PORT, ..Target::broker(node) }
    }

    pub fn version(self, version_max: i16) -> Target {
        Target { version_max, ..self }
    }
}

/// The errors in a response, at whatever level, in their order. One that is repeated counts once.
pub fn errors(response: &impl Debug) -> Vec<ErrorCode> {
    let printed = format!("{response:?}");
    let codes = printed.split("error_code: ").skip(1).filter_map(|rest| {
        let number = rest.split([',', ' ']).next()?.parse().ok()?;
        ErrorCode::from_code(number).filter(|code| *code != ErrorCode::None)
    });
    let mut codes: Vec<ErrorCode> = codes.collect();
    codes.dedup();
    codes
}

impl Drills {
    pub(super) fn call_at<'a, R: Request>(
        &self,
        to: Target,
        request: &'a R,
    ) -> Boxed<'a, R::Response> {
        let options = ClientOptions {
            bootstrap: vec![(address_of(to.node).to_string(), to.port)],
            versions_max: BTreeMap::from([(R::API, to.version_max)]),
            ..ClientOptions::default()
        };
        let mut client = Client::new(self.env.clone(), options);
        Box::pin(async move {
            client.call(None, request).await.map_err(|error| format!("{:?}: {error}", R::API))
        })
    }

    /// The response must have this error, and no other one.
    pub(super) async fn expect_error<R: Request>(
        &self,
        to: Target,
        request: &R,
        wanted: ErrorCode,
    ) -> Outcome<R::Response> {
        let response = self.call_at(to, request).await?;
        let wanted = Vec::from_iter(Some(wanted).filter(|code| *code != ErrorCode::None));
        expect(&format!("{request:?}"), errors(&response), wanted)?;
        Ok(response)
    }

    pub(super) async fn expect_ok<R: Request>(
        &self,
        to: Target,
        request: &R,
    ) -> Outcome<R::Response> {
        self.expect_error(to, request, ErrorCode::None).await
    }

    pub(super) async fn expect_errors<R: Request + Clone>(
        &self,
        to: Target,
        valid: &R,
        cases: &[Case<'_, R>],
    ) -> Outcome {
        for (change, wanted) in cases {
            let mut request = valid.clone();
            change(&mut request);
            self.expect_error(to, &request, *wanted).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ottla_protocol::messages::leave_group_response::{LeaveGroupResponse, MemberResponse};

    use super::*;

    #[test]
    fn errors_are_found_at_every_level() {
        let member = |error_code| MemberResponse { error_code, ..MemberResponse::default() };
        let members = [0, 25, 25, -1].map(member).into();
        let response = LeaveGroupResponse { error_code: 16, members, ..Default::default() };
        let all =
            [ErrorCode::NotCoordinator, ErrorCode::UnknownMemberId, ErrorCode::UnknownServerError];
        assert_eq!(errors(&response), all);
        assert_eq!(errors(&LeaveGroupResponse::default()), []);
    }
}
