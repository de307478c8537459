//! `ottla group`. Each test runs for each kind of group.

use std::time::Duration;

use bytes::Bytes;
use ottla_base::types::Offset;
use ottla_client::check_error_code;
use ottla_client::group::Committer;
use ottla_client::group::assignor::{encode_assignment, encode_subscription};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest;
use ottla_protocol::messages::join_group_request::{JoinGroupRequest, JoinGroupRequestProtocol};
use ottla_protocol::messages::leave_group_request::{LeaveGroupRequest, MemberIdentity};
use ottla_protocol::messages::sync_group_request::{SyncGroupRequest, SyncGroupRequestAssignment};
use ottla_protocol::wire::Text;
use serde_json::json;

use super::*;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Classic,
    /// The consumer protocol of KIP-848.
    Consumer,
    /// The classic protocol, with assignments that are not partitions.
    Connect,
    /// It only commits offsets, and never has members.
    Simple,
}

/// The group `billing` on the topic `orders`, which has the records a, b and c.
struct Group {
    broker: Broker,
    kind: Kind,
    client: Client<TokioEnv>,
    member: Committer,
}

/// A group of each kind. Those that can have a member have one.
async fn each_kind(test: impl AsyncFn(&mut Group)) {
    for kind in [Kind::Classic, Kind::Consumer, Kind::Connect, Kind::Simple] {
        println!("{kind:?}");
        let broker = Broker::start().await;
        broker.write("produce orders", "a\nb\nc\n").await;
        // This waits until the coordinator has loaded.
        assert_eq!(broker.fail("group describe billing").await.0, 3);
        let client = broker.client();
        let mut group = Group { broker, kind, client, member: Committer::administrator() };
        match kind {
            Kind::Classic | Kind::Connect => group.join_classic().await,
            Kind::Consumer => group.join_consumer().await,
            Kind::Simple => {}
        }
        test(&mut group).await;
    }
}

impl Group {
    fn protocol(&self) -> &'static str {
        match self.kind {
            Kind::Classic | Kind::Consumer => "consumer",
            Kind::Connect => "connect",
            Kind::Simple => "",
        }
    }

    fn has_partitions(&self) -> bool {
        matches!(self.kind, Kind::Classic | Kind::Consumer)
    }

    async fn join_classic(&mut self) {
        let metadata = encode_subscription(&["orders".to_owned()]).unwrap();
        let mut request = JoinGroupRequest {
            group_id: Text::from("billing"),
            session_timeout_ms: 600_000,
            protocol_type: Text::from(self.protocol()),
            protocols: vec![JoinGroupRequestProtocol { name: Text::from("range"), metadata }],
            ..JoinGroupRequest::default()
        };
        let refused = self.client.call(None, &request).await.unwrap();
        assert_eq!(refused.error_code, ErrorCode::MemberIdRequired.code());
        request.member_id = refused.member_id;
        let joined = self.client.call(None, &request).await.unwrap();
        let assignment = match self.kind {
            Kind::Connect => Bytes::from("tasks"),
            _ => encode_assignment(&[("orders".to_owned(), vec![0])].into()).unwrap(),
        };
        let member_id = joined.member_id;
        let request = SyncGroupRequest {
            group_id: request.group_id,
            protocol_type: joined.protocol_type,
            protocol_name: joined.protocol_name,
            generation_id: joined.generation_id,
            member_id: member_id.clone(),
            assignments: vec![SyncGroupRequestAssignment {
                member_id: member_id.clone(),
                assignment,
            }],
            ..SyncGroupRequest::default()
        };
        assert_eq!(self.client.call(None, &request).await.unwrap().error_code, 0);
        self.member = Committer { member_id, generation: joined.generation_id };
    }

    async fn join_consumer(&mut self) {
        self.member = Committer { member_id: Text::from("member"), generation: 0 };
        while !self.heartbeat().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Returns whether the response has partitions.
    async fn heartbeat(&mut self) -> bool {
        let mut request = ConsumerGroupHeartbeatRequest {
            group_id: Text::from("billing"),
            member_id: self.member.member_id.clone(),
            member_epoch: self.member.generation,
            ..ConsumerGroupHeartbeatRequest::default()
        };
        if request.member_epoch == 0 {
            request.rebalance_timeout_ms = 600_000;
            request.subscribed_topic_names = Some(vec![Text::from("orders")]);
            request.topic_partitions = Some(Vec::new());
        }
        let response = self.client.call(None, &request).await.unwrap();
        check_error_code(response.error_code).unwrap();
        self.member.generation = response.member_epoch;
        response.assignment.is_some_and(|assignment| !assignment.topic_partitions.is_empty())
    }

    async fn commit(&mut self, offset: i64) {
        let offsets = [(self.client.topic("orders").await.unwrap(), [(0, Offset(offset))].into())];
        self.client.commit_offsets("billing", &self.member, &offsets).await.unwrap();
    }

    async fn leave(&mut self) {
        match self.kind {
            Kind::Classic | Kind::Connect => {
                let member_id = self.member.member_id.clone();
                let request = LeaveGroupRequest {
                    group_id: Text::from("billing"),
                    members: vec![MemberIdentity { member_id, ..MemberIdentity::default() }],
                    ..LeaveGroupRequest::default()
                };
                assert_eq!(self.client.call(None, &request).await.unwrap().error_code, 0);
            }
            Kind::Consumer => {
                self.member.generation = -1;
                self.heartbeat().await;
            }
            Kind::Simple => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_are_listed_and_described() {
    each_kind(async |group| {
        group.commit(1).await;
        let (state, members) = if group.kind == Kind::Simple { ("Empty", 0) } else { ("Stable", 1) };
        let r#type = if group.kind == Kind::Consumer { "consumer" } else { "classic" };
        let listed = json!({
            "group": "billing", "state": state, "protocol": group.protocol(), "coordinator": 1, "type": r#type
        });
        assert_eq!(group.broker.json("group list").await, std::slice::from_ref(&listed));
        let text = group.broker.run("group describe billing").await;
        let headline = format!("group billing  {state}  {members} members  coordinator 1  type {type}\n");
        assert!(text.starts_with(&headline), "{text}");
        let described = group.broker.json("group describe billing").await.remove(0);
        assert!(listed.as_object().unwrap().iter().all(|(name, value)| described[name] == *value));
        for member in described["members"].as_array().unwrap() {
            let partitions = if group.has_partitions() { json!(["orders:0"]) } else { json!([]) };
            assert_eq!(member["partitions"], partitions);
            assert_eq!(member["member"], group.member.member_id.as_str());
            assert_eq!((&member["client"], &member["host"]), (&"ottla".into(), &"127.0.0.1".into()));
        }
        assert_eq!(group.broker.fail("group describe billing other").await.0, 7);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lag_counts_what_is_not_committed() {
    each_kind(async |group| {
        let member = group.has_partitions().then(|| group.member.member_id.as_str().to_owned());
        let mut row = json!({
            "group": "billing", "topic": "orders", "partition": 0,
            "committed": null, "end": 3, "lag": 3, "member": member
        });
        if group.has_partitions() {
            assert_eq!(group.broker.json("group lag billing").await, [row.clone()]);
            let text = group.broker.run("group lag billing").await;
            assert!(text.starts_with("group billing  Stable  lag 3\n"), "{text}");
        }
        group.commit(2).await;
        (row["committed"], row["lag"]) = (2.into(), 1.into());
        assert_eq!(group.broker.json("group lag").await, [row]);
        group.leave().await;
        let expected = "\
group billing  Empty  lag 1
TOPIC   PARTITION  COMMITTED  END  LAG  MEMBER
orders          0          2    3    1  -
";
        assert_eq!(group.broker.run("group lag billing").await, expected);
        assert_eq!(group.broker.fail("group lag other").await.0, 3);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_are_reset_and_deleted_while_the_group_is_empty() {
    each_kind(async |group| {
        group.commit(3).await;
        if group.kind != Kind::Simple {
            let (code, said) = group.broker.fail("group seek billing --to start").await;
            assert!(code == 4 && said.contains("Stop its members"), "{said}");
            assert_eq!(group.broker.fail("group delete-offsets billing -t orders -y").await.0, 4);
        }
        group.leave().await;
        let broker = &group.broker;
        let table = "TOPIC   PARTITION  FROM  TO\norders          0     3   1\n";
        assert_eq!(broker.run("group seek billing --to -2 --dry-run").await, table);
        assert_eq!(broker.run("group seek billing --to 1 --topic orders:0").await, table);
        assert_eq!(broker.run("consume orders -g billing -c 1").await, "b\n");
        assert_eq!(broker.run("consume orders -g billing -e").await, "c\n");
        assert_eq!(broker.run("consume orders -g billing -e").await, "");
        assert_eq!(broker.fail("group seek other --to start").await.0, 3);

        let deletion = "group delete-offsets billing --topic orders";
        let table = "TOPIC   PARTITION  COMMITTED\norders          0          3\n";
        assert_eq!(broker.fail(deletion).await.0, 2);
        assert_eq!(broker.run(&format!("{deletion} --dry-run")).await, table);
        assert_eq!(broker.run(&format!("{deletion} --yes")).await, table);
        assert_eq!(broker.fail(&format!("{deletion} --yes")).await.0, 3);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_group_is_deleted() {
    each_kind(async |group| {
        group.commit(1).await;
        if group.kind != Kind::Simple {
            assert_eq!(group.broker.fail("group delete billing --yes").await.0, 4);
        }
        group.leave().await;
        assert_eq!(group.broker.fail("group delete billing").await.0, 2);
        group.broker.run("group delete billing --yes").await;
        for line in ["group describe billing", "group lag billing", "group delete billing --yes"] {
            let (code, said) = group.broker.fail(line).await;
            assert!(code == 3 && said.contains("GROUP_ID_NOT_FOUND"), "{said}");
        }
        assert_eq!(group.broker.run("group list").await, "");
    })
    .await;
}
