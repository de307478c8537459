use std::collections::BTreeMap;

use ottla_base::types::Instant;
use ottla_schema::rest::Method::{self, Delete, Get, Post, Put};
use ottla_storage::log::txn_marker::TxnMarker;
use proptest::prelude::{prop_assert_eq, proptest};
use serde_json::{Value, json};

use super::examination::Verdict;
use super::*;
use crate::runtime::{InTransaction, Journal, Moment, Shard};

const MOMENT: Moment = Moment { now: Instant(std::time::Duration::ZERO), wall_ms: 0 };

#[derive(Default)]
struct Log(Vec<Record>);

impl Journal for Log {
    fn append(&mut self, new: Vec<Record>, _: Option<InTransaction>) -> Result<Offset, WriteError> {
        self.0.extend(new);
        Ok(Offset(self.0.len() as i64))
    }

    fn append_marker(&mut self, _: &TxnMarker) -> Result<Offset, WriteError> {
        Err(WriteError::NotInTransaction)
    }
}

struct Leader {
    shard: Shard<Registry>,
    log: Log,
}

impl Leader {
    fn load(records: Vec<Record>, generation: &str) -> Leader {
        let mut registry = Registry { generation: generation.to_owned(), ..Registry::default() };
        for (offset, record) in (0..).zip(&records) {
            registry.replay(Offset(offset), record.clone()).unwrap();
        }

        let mut leader = Leader { shard: Shard::new(registry, ()), log: Log(records) };
        leader.shard.on_loaded(Offset(leader.log.0.len() as i64), MOMENT, &mut leader.log);
        leader
    }

    fn new() -> Leader {
        Leader::load(Vec::new(), "")
    }

    /// The next leader, after the cleaner has kept the last value of each key and dropped all tombstones.
    fn after_compaction(&self) -> Leader {
        let last: BTreeMap<_, _> =
            self.log.0.iter().enumerate().map(|(at, record)| (&record.key, at)).collect();
        let kept = self
            .log
            .0
            .iter()
            .enumerate()
            .filter(|(at, record)| last[&record.key] == *at && record.value.is_some());
        Leader::load(
            kept.map(|(_, record)| record.clone()).collect(),
            &self.shard.machine().generation,
        )
    }

    fn step(&mut self, call: &Call) -> Result<Step, Error> {
        let Route::Request(request) = request::route(call)? else { panic!("it is a constant") };
        self.shard
            .on_event(MOMENT, &mut self.log, |registry, ctx| {
                registry.begin(&request, &Access::ALL, ctx)
            })
            .output
    }

    fn finish(&mut self, step: Step) -> Result<Option<read::Output>, Error> {
        let accepted = match step {
            Step::Done(answer) => return Ok(Some(answer.json)),
            Step::Examine(examination) => match examination.run()? {
                Verdict::Answer(output) => return Ok(Some(output)),
                Verdict::Accepted(accepted) => accepted,
            },
        };
        let registered = self
            .shard
            .on_event(MOMENT, &mut self.log, |registry, ctx| registry.register(&accepted, ctx));
        Ok(registered.output?.map(|answer| answer.json))
    }

    /// The response, or its `error_code`.
    fn send(&mut self, method: Method, target: &str, body: Value) -> Value {
        let step = self.step(&Call::with_body(method, target.to_owned(), &body));
        let reply =
            step.and_then(|step| self.finish(step)).and_then(|output| output.unwrap().render());
        reply.map_or_else(|error| json!(error.error_code), |json| json.parse().unwrap())
    }

    fn ask(&mut self, method: Method, target: &str) -> Value {
        self.send(method, target, json!({}))
    }

    /// The id of the response, or its `error_code`.
    fn register(&mut self, subject: &str, body: Value) -> Value {
        let response = self.send(Post, &format!("/subjects/{subject}/versions"), body);
        response.get("id").map_or(response.clone(), |id| json!({"id": id}))
    }
}

/// A record of required fields, which reads those that have all of them.
fn record(fields: &str) -> Value {
    let fields = Vec::from_iter(fields.chars().map(|name| json!({"name": name, "type": "int"})));
    json!({"schema": json!({"type": "record", "name": "R", "fields": fields}).to_string()})
}

fn stored(key: &str, value: Option<Value>) -> Record {
    Record { key: key.to_owned().into(), value: value.map(|value| value.to_string().into()) }
}

#[test]
fn equal_content_has_one_id_and_a_repetition_adds_no_version() {
    let mut leader = Leader::new();
    assert_eq!(leader.register("a", json!({"schema": "{\"type\": \"string\"}"})), json!({"id": 1}));
    assert_eq!(leader.register("a", json!({"schema": "\u{feff}\"string\"\r\n"})), json!({"id": 1}));
    assert_eq!(leader.register("b%2Fc", json!({"schema": "\"string\""})), json!({"id": 1}));

    assert_eq!(leader.ask(Get, "/subjects/a/versions/"), json!([1]));
    assert_eq!(leader.ask(Get, "/schemas/ids/1/subjects"), json!(["a", "b/c"]));
    let guid = "095d71cf-1255-6b9d-5e33-0ad575b3df5d";
    let entry =
        json!({"subject": "a", "version": 1, "id": 1, "schema": "\"string\"", "guid": guid});
    assert_eq!(leader.ask(Get, "/subjects/a/versions/latest?deleted=False"), entry);
}

/// Java 8 asks for no further fields, and needs the GUID if it names schemas in headers.
#[test]
fn every_response_about_a_schema_has_its_guid() {
    let mut leader = Leader::new();
    let entry = leader.send(Post, "/subjects/s/versions?normalize=false", record("a"));
    let guid = entry["guid"].as_str().unwrap();
    assert_eq!(leader.ask(Get, &format!("/schemas/guids/{guid}"))["schema"], entry["schema"]);

    assert_eq!(leader.send(Post, "/subjects/s/versions?normalize=false", record("a")), entry);
    assert_eq!(leader.send(Post, "/subjects/s?normalize=false&deleted=false", record("a")), entry);
    assert_eq!(leader.ask(Get, "/subjects/s/versions/latest"), entry);
    assert_eq!(leader.ask(Get, "/schemas/ids/1?fetchMaxId=false&subject=s")["guid"], guid);

    let ids = leader.ask(Get, &format!("/schemas/guids/{guid}/ids"));
    assert_eq!(ids, json!([{"context": ".", "id": 1}]));
}

#[test]
fn a_refusal_names_the_field_the_version_and_a_remedy() {
    let mut leader = Leader::new();
    leader.register("s", record("a"));

    let verdict =
        leader.send(Post, "/compatibility/subjects/s/versions/latest?verbose=true", record("ab"));
    let message = verdict["messages"][0].as_str().unwrap();
    assert!(["R.b", "version 1", "default"].iter().all(|part| message.contains(part)), "{message}");
    assert_eq!(leader.register("s", record("ab")), 409);

    leader.send(Put, "/config/s", json!({"compatibility": "forward"}));
    assert_eq!(leader.register("s", record("ab")), json!({"id": 2}));
}

#[test]
fn a_transitive_level_looks_at_all_versions() {
    let mut leader = Leader::new();
    leader.send(Put, "/config", json!({"compatibility": "NONE"}));
    leader.register("s", record("a"));
    leader.register("s", record("bc"));

    leader.send(Put, "/config", json!({"compatibility": "BACKWARD_TRANSITIVE"}));
    assert_eq!(leader.register("s", record("b")), 409);
    leader.ask(Delete, "/subjects/s/versions/1");
    assert_eq!(leader.register("s", record("b")), json!({"id": 3}));
}

#[test]
fn an_examination_is_repeated_if_its_subject_has_changed() {
    let mut leader = Leader::new();
    let slow = leader
        .step(&Call::with_body(Post, "/subjects/s/versions".to_owned(), &record("a")))
        .unwrap();
    leader.register("s", record("b"));
    assert!(leader.finish(slow).unwrap().is_none());
}

#[test]
fn deletion_takes_two_steps_and_its_id_is_never_given_out_again() {
    let mut leader = Leader::new();
    leader.register("s", record("a"));
    assert_eq!(leader.ask(Delete, "/subjects/s?permanent=true"), 40405);
    assert_eq!(leader.ask(Delete, "/subjects/s"), json!([1]));
    assert_eq!(leader.ask(Delete, "/subjects/s"), 40404);
    assert_eq!(leader.ask(Get, "/subjects"), json!([]));
    assert!(leader.ask(Get, "/schemas/ids/1")["schema"].is_string());

    assert_eq!(leader.ask(Delete, "/subjects/s?permanent=true"), json!([1]));
    let mut next = leader.after_compaction();
    assert_eq!(next.ask(Get, "/schemas/ids/1"), 40403);
    assert_eq!(next.register("s", record("b")), json!({"id": 2}));

    next.send(Put, "/mode?force=true", json!({"mode": "IMPORT"}));
    assert_eq!(next.register("t", json!({"id": 1, "schema": "\"int\""})), 42205);
}

#[test]
fn new_ids_skip_ahead_once_after_a_restore() {
    let mut leader = Leader::new();
    leader.register("s", record("a"));

    let mut restored = Leader::load(leader.log.0, "restore");
    assert_eq!(restored.register("t", record("b")), json!({"id": GAP + 2}));
    assert_eq!(restored.after_compaction().register("u", record("c")), json!({"id": GAP + 3}));
}

#[test]
fn a_referenced_version_stays() {
    let mut leader = Leader::new();
    let user = json!({"schema": "[\"null\",\"R\"]", "references": [{"name": "R", "subject": "base", "version": -1}]});
    assert_eq!(leader.register("user", user.clone()), 42201);

    leader.register("base", record("a"));
    assert_eq!(leader.register("user", user), json!({"id": 2}));
    assert_eq!(leader.ask(Get, "/schemas/ids/2")["references"][0]["version"], 1);
    assert_eq!(leader.ask(Get, "/subjects/base/versions/1/referencedby"), json!([2]));
    assert_eq!(leader.ask(Delete, "/subjects/base"), 42206);
}

#[test]
fn modes_forbid_changes_and_an_import_keeps_its_numbers() {
    let mut leader = Leader::new();
    let imported = json!({"id": 40, "version": 7, "schema": "{ \"type\": \"int\" }"});
    assert_eq!(leader.register("s", imported.clone()), 42205);

    leader.send(Put, "/mode", json!({"mode": "IMPORT"}));
    assert_eq!(
        [0, 1].map(|_| leader.register("s", imported.clone())),
        [json!({"id": 40}), json!({"id": 40})]
    );
    assert_eq!(leader.ask(Get, "/subjects/s/versions/7")["schema"], imported["schema"]);
    assert_eq!(leader.register("t", json!({"id": 40, "schema": "\"long\""})), 42205);

    leader.ask(Delete, "/subjects/s");
    leader.register("s", imported);
    assert_eq!(leader.ask(Get, "/subjects/s/versions"), json!([7]));

    leader.send(Put, "/mode", json!({"mode": "READONLY"}));
    assert_eq!(
        [leader.register("s", record("a")), leader.ask(Delete, "/subjects/s")],
        [42205, 42205]
    );
    assert_eq!(leader.register("s", json!({"schema": "\"int\""})), json!({"id": 40}));
}

#[test]
fn what_is_left_out_is_refused_by_name() {
    let refusal = |method, target: &str, body: Value| {
        request::route(&Call::with_body(method, target.to_owned(), &body)).err().unwrap().message
    };
    assert!(refusal(Get, "/exporters", json!({})).contains("exporters"));
    assert!(refusal(Get, "/subjects/:.other:s/versions", json!({})).contains("contexts"));
    assert!(
        refusal(Put, "/config", json!({"compatibility": "FULL", "alias": "x"})).contains("alias")
    );
}

/// Version 1 of the subject, as another registry has written it.
fn adopted(subject: &str, value: Value) -> Record {
    let key = format!(r#"{{"keytype":"SCHEMA","subject":"{subject}","version":1,"magic":1}}"#);
    stored(&key, Some(value))
}

fn tags() -> Value {
    json!({"properties": {"owner": "billing"}, "tags": {"R.a": ["PII"]}})
}

#[test]
fn a_schema_with_metadata_has_confluents_guid_and_is_found_by_its_former_one() {
    // The MD5 of the text, the byte 1 and `R.aPIIownerbilling`.
    const GUID: &str = "95bc18a4-f35f-4494-a205-e9273a7bc7ce";
    // The MD5 of the text and the JSON of the metadata.
    const FORMER_GUID: &str = "2760f2b2-c641-f2b5-7293-ea489b301095";
    // The MD5 of the text and the byte 1.
    const GUID_WITH_EMPTY_METADATA: &str = "1d1d1f70-2ee5-5e03-8ce5-4f3b6703c50f";

    let records = vec![
        adopted("a", json!({"id": 1, "schema": "\"int\"", "metadata": tags()})),
        adopted("b", json!({"id": 2, "schema": "\"int\"", "metadata": {}})),
    ];
    let mut leader = Leader::load(records, "");
    leader.ask(Delete, "/subjects/a/versions/1");
    leader.ask(Delete, "/subjects/b/versions/1");

    let mut next = leader.after_compaction();
    for guid in [GUID, FORMER_GUID] {
        let found = next.ask(Get, &format!("/schemas/guids/{guid}"));
        assert_eq!((&found["metadata"], &found["guid"]), (&tags(), &json!(GUID)));
    }
    assert_eq!(next.ask(Get, "/schemas/ids/2")["guid"], GUID_WITH_EMPTY_METADATA);
}

#[test]
fn schemas_that_differ_only_in_their_metadata_or_rules_are_each_found_by_their_guid() {
    let with = |member: &str, value: Value| json!({"schema": "\"int\"", member: value});
    let mut records = Vec::new();
    for team in ["billing", "sales"] {
        for mut value in [
            with("metadata", json!({"team": team})),
            with("ruleSet", json!({"owner": team})),
            with("ruleSet", json!({"domainRules": [{"name": "check", "team": team}]})),
        ] {
            value["id"] = (records.len() + 1).into();
            records.push(adopted(&format!("stored-{}", records.len()), value));
        }
    }

    let mut leader = Leader::load(records, "");
    leader.register("a", with("metadata", json!({"team": "shipping"})));
    leader.register("b", with("metadata", json!({"properties": {"a": "bc"}})));
    leader.register("c", with("metadata", json!({"properties": {"ab": "c"}})));

    let mut next = leader.after_compaction();
    let entries: Vec<Value> = serde_json::from_value(next.ask(Get, "/schemas")).unwrap();
    assert_eq!(entries.len(), 9);
    for entry in entries {
        let by_guid = next.ask(Get, &format!("/schemas/guids/{}", entry["guid"].as_str().unwrap()));
        assert_eq!(by_guid, next.ask(Get, &format!("/schemas/ids/{}", entry["id"])));
    }
}

#[test]
fn a_request_without_metadata_or_rules_takes_those_of_the_latest_version() {
    let rules = json!({"domainRules": [{"name": "check", "type": "CEL", "expr": "true"}]});
    let with = |fields, metadata: Value| json!({"schema": record(fields)["schema"], "metadata": metadata, "ruleSet": rules});
    let mut leader = Leader::new();
    leader.register("s", with("abc", tags()));

    assert_eq!(leader.send(Post, "/subjects/s", record("abc"))["id"], 1);
    assert_eq!(leader.register("s", record("abc")), json!({"id": 1}));
    assert_eq!(leader.register("s", record("ab")), json!({"id": 2}));
    let latest = leader.ask(Get, "/subjects/s/versions/latest");
    assert_eq!((&latest["metadata"], &latest["ruleSet"]), (&tags(), &rules));

    // An empty object asks for none.
    assert_eq!(leader.register("s", with("a", json!({}))), json!({"id": 3}));
    assert!(leader.ask(Get, "/subjects/s/versions/3")["metadata"].is_null());

    assert_eq!(leader.ask(Get, "/subjects/s/metadata?key=owner&value=billing"), latest);
    assert_eq!(leader.ask(Get, "/subjects/s/metadata?key=owner&value=sales"), 40403);
    assert_eq!(leader.ask(Get, "/subjects/s/metadata?key=owner"), 400);
}

#[test]
fn a_text_that_cannot_be_parsed_is_imported_and_found() {
    let body = json!({"schemaType": "PROTOBUF", "schema": "edition = \"2023\"; message M {}"});
    let mut leader = Leader::new();
    assert_eq!(leader.register("s", body.clone()), 42201);

    let mut imported = body.clone();
    imported["id"] = 7.into();
    leader.send(Put, "/mode", json!({"mode": "IMPORT"}));
    assert_eq!(leader.register("s", imported), json!({"id": 7}));
    leader.send(Put, "/mode", json!({"mode": "READWRITE"}));

    assert_eq!(leader.send(Post, "/subjects/s", body.clone())["id"], 7);
    assert_eq!(leader.register("s", body), json!({"id": 7}));
}

#[test]
fn karapaces_sorted_texts_are_found_in_any_order_and_its_empty_values_delete() {
    let avro = |text: &str| json!({"id": 1, "schema": text});
    let json_schema = |text: &str| json!({"id": 2, "schemaType": "JSON", "schema": text});
    let purged = adopted("purged", json!({"id": 3, "schema": "\"int\"", "deleted": true}));
    let records = vec![
        adopted("a", avro(r#"{"logicalType":"decimal","precision":9,"scale":2,"type":"bytes"}"#)),
        adopted("j", json_schema(r#"{"title":"T","type":"object"}"#)),
        purged.clone(),
        Record { value: Some("".into()), ..purged },
    ];
    let mut leader = Leader::load(records, "");

    let file = avro(r#"{"type":"bytes","scale":2,"precision":9,"logicalType":"decimal"}"#);
    assert_eq!(leader.send(Post, "/subjects/a", file)["id"], 1);
    let file = json_schema(r#"{"type":"object","title":"T"}"#);
    assert_eq!(leader.register("j", file), json!({"id": 2}));
    assert_eq!(leader.ask(Get, "/subjects?deleted=true"), json!(["a", "j"]));
    assert_eq!(leader.ask(Get, "/problems"), json!([]));
}

#[test]
fn what_cannot_be_parsed_or_checked_is_listed_as_a_problem() {
    let dangling = json!([{"name": "R", "subject": "gone", "version": 1}]);
    let records = vec![
        adopted("fine", json!({"id": 1, "schema": "\"int\""})),
        adopted("new", json!({"id": 2, "schemaType": "PROTOBUF", "schema": "edition = \"2023\";"})),
        adopted("orphan", json!({"id": 3, "schema": "\"R\"", "references": dangling})),
        adopted(
            "regex",
            json!({"id": 4, "schemaType": "JSON", "schema": r#"{"pattern":"(?=a)"}"#}),
        ),
    ];
    let mut leader = Leader::load(records, "");
    let field = json!({"name": "a", "type": ["null", "int"], "default": "none"});
    let avro = json!({"type": "record", "name": "R", "fields": [field]});
    leader.register("unfit", json!({"schema": avro.to_string()}));
    leader.register("unresolved", json!({"schemaType": "JSON", "schema": r#"{"$ref":"a.json"}"#}));

    let lines: Vec<String> = serde_json::from_value(leader.ask(Get, "/problems")).unwrap();
    assert_eq!(lines.len(), 5, "{lines:?}");
    let reasons = ["editions", "does not exist", "looks ahead", "R.a: the default", "a.json"];
    for (line, reason) in lines.iter().zip(reasons) {
        assert!(line.contains(reason), "{line}");
    }
    assert_eq!(leader.ask(Get, "/problems?skipValidation=true"), json!(lines[..2]));
}

#[test]
fn a_deleted_schema_of_an_older_writer_stays_deleted() {
    let value =
        |subject| Some(json!({"subject": subject, "version": 1, "id": 5, "schema": "\"int\""}));
    let records = vec![
        stored(r#"{"subject":"s","version":1,"magic":0,"keytype":"SCHEMA"}"#, value("s")),
        stored("no JSON", Some(json!({}))),
        stored(
            r#"{"keytype":"SCHEMA","subject":"late","version":1,"magic":1,"seq":0,"node":1}"#,
            value("late"),
        ),
    ];
    let mut leader = Leader::load(records, "");
    assert_eq!(leader.ask(Get, "/subjects"), json!(["s"]));
    assert_eq!(leader.shard.machine().counts().unreadable, 2);

    leader.ask(Delete, "/subjects/s");
    leader.ask(Delete, "/subjects/s?permanent=true");
    assert_eq!(leader.after_compaction().ask(Get, "/subjects?deleted=true"), json!([]));
}

#[test]
fn only_what_a_replay_can_read_is_written_and_an_unreadable_record_makes_ids_skip() {
    let mut leader = Leader::new();
    let body = json!({"schema": "\"int\"", "metadata": {"sensitive": vec!["a"; 49_998]}});
    assert_eq!(leader.register("s", body), 42209);

    let mut next = Leader::load(vec![stored("no JSON", Some(json!({})))], "");
    assert_eq!(next.register("s", record("a")), json!({"id": GAP + 1}));
    assert_eq!(next.register("t", record("b")), json!({"id": GAP + 2}));
}

#[test]
fn contexts_are_ignored_and_an_id_with_two_schemas_is_reported() {
    let version = |subject: &str, schema: &str| {
        let key = format!(r#"{{"keytype":"SCHEMA","subject":"{subject}","version":1,"magic":1}}"#);
        stored(&key, Some(json!({"id": 1, "schema": schema})))
    };
    let mut leader = Leader::load(
        vec![version("a", "\"int\""), version("b", "\"string\""), version(":.other:c", "\"long\"")],
        "",
    );
    assert_eq!(leader.ask(Get, "/schemas/ids/1")["schema"], "\"string\"");

    let problems = leader.ask(Get, "/problems").to_string();
    assert!(
        problems.contains("1 records are ignored")
            && problems.contains("id 1 stands for different"),
        "{problems}"
    );
}

proptest! {
    #[test]
    fn compaction_changes_no_response(steps in proptest::collection::vec((0..7_u8, 0..2_u8, 1..4_usize), 0..40)) {
        let mut leader = Leader::new();
        let mut compacted = Leader::new();
        for (kind, subject, number) in steps {
            let (method, target, body) = match kind {
                0 | 1 => (Post, format!("/subjects/{subject}/versions"), record(&"abc"[..number])),
                2 | 3 => (Delete, format!("/subjects/{subject}/versions/{number}?permanent={}", kind == 3), json!({})),
                4 | 5 => (Delete, format!("/subjects/{subject}?permanent={}", kind == 5), json!({})),
                _ => (Put, format!("/config/{subject}"), json!({"compatibility": "NONE"})),
            };
            prop_assert_eq!(leader.send(method, &target, body.clone()), compacted.send(method, &target, body));

            compacted = compacted.after_compaction();
            for target in ["/schemas", "/schemas?deleted=true", "/config/0", "/config/1"] {
                prop_assert_eq!(leader.ask(Get, target), compacted.ask(Get, target));
            }
        }
    }
}

#[test]
fn a_rule_set_with_enable_at_keeps_the_guid_of_its_rules() {
    let guid = |rule_set: Value| {
        let mut leader = Leader::load(Vec::new(), "");
        leader.register("a", json!({"schema": "\"int\"", "ruleSet": rule_set}));
        leader.ask(Get, "/schemas")[0]["guid"].as_str().unwrap().to_owned()
    };
    let rules = json!([{"name": "check", "type": "CEL"}]);

    assert_eq!(
        guid(json!({"domainRules": rules, "enableAt": "ALL"})),
        guid(json!({"domainRules": rules}))
    );
}
