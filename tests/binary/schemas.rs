//! The schema registry, decoding and validation.

use std::fs;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::harness::{ADMIN, Machine};

const LISTEN: &str = "--schema-registry 127.0.0.1:0";
const JSON: &str = "Content-Type: application/json";
const AVRO: &str = r#"{"type":"record","name":"Order","fields":[{"name":"total","type":"int"}]}"#;
const PROTOBUF: &str =
    "syntax = \"proto3\";\nmessage Other {}\nmessage Order { int32 total = 1; }\n";
const JSON_SCHEMA: &str = r#"{"type":"object","properties":{"total":{"type":"integer"}}}"#;
const SHOP_LOGIN: &str = "-X security.protocol=SASL_SSL -X ssl.ca.location=security/ca.pem \
    -X sasl.mechanism=SCRAM-SHA-512 -X sasl.username=shop -X sasl.password=right";
const ORDERS: &str = "{\"total\":5}\n{\"total\":500}\n";

fn register(machine: &Machine, subject: &str, file: &str, text: &str) -> Value {
    fs::write(machine.path(file), text).unwrap();
    let line: Value =
        machine.run(&format!("schema register {subject} {file} --json")).parse().unwrap();
    line["id"].clone()
}

/// A line for `produce --input json`, whose value names this schema.
fn framed(id: u8, payload: &[u8]) -> String {
    json!({"value": {"base64": STANDARD.encode([&[0, 0, 0, 0, id], payload].concat())}}).to_string()
}

#[test]
fn one_filter_reads_all_formats_in_consume_the_console_and_a_dump() {
    let mut machine = Machine::with_open_node(LISTEN);
    for (topic, file, text) in
        [("a", "a.avsc", AVRO), ("p", "p.proto", PROTOBUF), ("j", "j.json", JSON_SCHEMA)]
    {
        register(&machine, &format!("{topic}-value"), file, text);
        let message = if topic == "p" { "--message Order" } else { "" };
        machine.pipe(ORDERS, &format!("produce {topic} --schema {message}")).succeeds();
        machine
            .pipe("{\"total\":\"x\"}\n", &format!("produce {topic} --schema {message}"))
            .fails(2, "total");

        assert_eq!(
            machine.run(&format!("consume {topic} -e --decode --where value.total>100")),
            "{\"total\":500}\n"
        );
        let export =
            format!("/api/export?topic={topic}&format=jsonl&decode=true&filter=value.total%3E100");
        assert_eq!(machine.get(&export).json()["decoded_value"], json!({"total": 500}));
    }

    let dump = machine.run("consume a -e --decode --json");
    machine.pipe(&dump, "produce copy --input json").succeeds();
    machine.kill();
    machine.run("storage replay --data-dir data");
    assert!(machine.run("log dump data/copy-0 --decode").contains("payload: {\"total\":500}"));
}

#[test]
fn a_filter_finds_the_value_of_a_union_with_or_without_the_name_of_its_branch() {
    let machine = Machine::with_open_node(LISTEN);
    register(&machine, "t-value", "t.avsc", &AVRO.replace(r#""int""#, r#"["int","long"]"#));
    let named = "{\"total\":{\"long\":7}}\n";
    machine.pipe(&format!("{ORDERS}{named}"), "produce t --schema").succeeds();

    for path in ["value.total", "value.total.long"] {
        assert_eq!(machine.run(&format!("consume t -e --decode --where {path}==7")), named);

        let export = format!("/api/export?topic=t&format=jsonl&decode=true&filter={path}%3D%3D7");
        assert_eq!(machine.get(&export).json()["decoded_value"], json!({"total": {"long": 7}}));
    }
}

#[test]
fn integers_and_internal_topics_are_decoded_without_a_registry() {
    let machine = Machine::with_open_node("-D group.initial.rebalance.delay.ms=0");
    let count = json!({"value": {"base64": STANDARD.encode(41_i64.to_be_bytes())}});
    machine.pipe(&count.to_string(), "produce counts --input json").succeeds();
    assert_eq!(machine.run("consume counts -e -g readers --decode --where value>40"), "41\n");

    let commits =
        machine.run("consume __consumer_offsets -e --decode --where value.offset==1 -f %k");
    assert!(commits.contains("readers") && commits.contains("counts"), "{commits}");
    assert!(!machine.run("topic list").contains("_schemas"));
}

#[test]
fn a_schema_file_is_the_same_however_it_was_saved() {
    let machine = Machine::with_open_node("");
    for (file, text) in [("a.avsc", AVRO), ("p.proto", PROTOBUF), ("j.json", JSON_SCHEMA)] {
        let saved = format!("\u{feff}{}\r\n", text.replace('\n', "\r\n"));
        assert_eq!(register(&machine, file, file, text), register(&machine, file, file, &saved));
    }

    fs::write(machine.path("new.avsc"), AVRO.replace("int", "string")).unwrap();
    machine.try_run("schema check a.avsc new.avsc").fails(10, "Order.total");
    machine.try_run("schema register a.avsc new.avsc").fails(4, "version 1");
    fs::write(machine.path("deep.avsc"), "[".repeat(100_000)).unwrap();
    machine.try_run("schema register deep deep.avsc").fails(1, "levels");
}

#[test]
fn a_wrong_default_and_an_unresolved_ref_are_registered_with_a_warning() {
    let machine = Machine::with_open_node("");
    let avro = AVRO.replace(r#""int""#, r#"["null","int"],"default":"none""#);
    let json_schema = r#"{"properties":{"total":{"$ref":"money.json"}}}"#;

    for (file, text, place) in
        [("a.avsc", &*avro, "Order.total"), ("j.json", json_schema, "money.json")]
    {
        fs::write(machine.path(file), text).unwrap();
        for command in ["check", "register"] {
            let finished = machine.try_run(&format!("schema {command} {file} {file}"));
            assert!(finished.stderr.contains(place), "{}", finished.stderr);
            finished.succeeds();
        }
    }
}

#[test]
fn a_change_that_alters_values_is_refused_at_each_level_but_none() {
    let machine = Machine::with_open_node("");
    let decimal = |scale: u32| {
        json!({"type": "bytes", "logicalType": "decimal", "precision": 10, "scale": scale})
            .to_string()
    };
    register(&machine, "prices", "old.avsc", &decimal(2));
    fs::write(machine.path("new.avsc"), decimal(4)).unwrap();

    for level in ["BACKWARD", "FORWARD", "FULL_TRANSITIVE"] {
        machine.run(&format!("schema level prices --set {level}"));
        assert_eq!(machine.try_run("schema check prices new.avsc").code, Some(10), "{level}");

        let refused = machine.try_run("schema register prices new.avsc");
        assert!(refused.code != Some(0) && refused.stderr.contains("scale 4"), "{refused:?}");
    }

    machine.run("schema level prices --set NONE");
    machine.run("schema register prices new.avsc");
}

#[test]
fn a_topic_validates_ids_or_payloads_or_only_counts() {
    let machine = Machine::with_open_node("");
    machine.run("topic create orders -c confluent.value.schema.validation=true");
    let produce = |line: &str| machine.pipe(line, "produce orders --input json");
    produce(&framed(1, b"\x02")).fails(1, "the registry does not have");

    register(&machine, "other-value", "a.avsc", AVRO);
    produce(&framed(1, b"\x02")).fails(1, "orders-value");
    register(&machine, "orders-value", "a.avsc", AVRO);
    produce(&framed(1, b"\x02")).succeeds();
    produce(r#"{"value":null}"#).succeeds();
    machine.pipe("text", "produce orders -X client.id=node-1").fails(1, "names no schema");

    produce(&framed(1, b"\x02\x02")).succeeds();
    machine.run("config set --topic orders schema.validation.mode=payload");
    produce(&framed(1, b"\x02\x02")).fails(1, "INVALID_RECORD");
    machine.run("config set --topic orders schema.validation.mode=report");
    produce(&framed(1, b"\x02\x02")).succeeds();
    assert!(machine.get("/metrics").body.contains("\nottla_schema_invalid_records_total 5\n"));
}

#[test]
fn a_batch_beyond_its_budget_is_refused_unless_the_topic_only_reports() {
    let machine = Machine::with_open_node("");
    machine.run("topic create t -p 1 -c confluent.value.schema.validation=true -c schema.validation.mode=payload");
    let unchecked = || {
        let metrics = machine.get("/metrics").body;
        let line = metrics
            .lines()
            .find_map(|line| line.strip_prefix("ottla_schema_unchecked_records_total "));
        line.unwrap().parse::<u64>().unwrap()
    };

    // One value takes 16,000 subschemas, which a batch can afford a few times.
    let mut levels = json!({"d13": {"type": "integer"}});
    for level in 0..13 {
        let next = json!({"$ref": format!("#/definitions/d{}", level + 1)});
        levels[format!("d{level}")] = json!({"allOf": [next, next]});
    }
    register(
        &machine,
        "t-value",
        "j.json",
        &json!({"$ref": "#/definitions/d0", "definitions": levels}).to_string(),
    );
    machine.pipe(&framed(1, b"1"), "produce t --input json").succeeds();
    machine.pipe(&framed(1, b"1.5"), "produce t --input json").fails(1, "the type must be integer");

    // The command splits a batch that is refused for its size, and so reaches the invalid record.
    let mut lines = vec![framed(1, b"1"); 20];
    lines.push(framed(1, b"1.5"));
    let lines = lines.join("\n");
    machine.pipe(&lines, "produce t --input json").fails(7, "the type must be integer");
    assert_eq!(unchecked(), 0);

    machine.run("config set --topic t schema.validation.mode=report");
    machine.pipe(&lines, "produce t --input json").succeeds();
    assert!((1..=20).contains(&unchecked()));
}

#[test]
fn the_registry_names_its_cluster_and_its_version() {
    let machine = Machine::with_open_node(&format!("{LISTEN} --cluster-id shop"));
    let get = |path: &str| machine.registry(&format!("GET /v1/metadata/{path}"), &[], "").json();
    assert_eq!(get("id")["scope"]["clusters"]["kafka-cluster"], "shop");
    assert_eq!(get("version")["version"], env!("CARGO_PKG_VERSION"));
}

#[test]
fn the_topic_of_another_registry_stays_ordinary_until_it_is_adopted() {
    let machine = Machine::with_open_node(LISTEN);
    machine.run("topic create _schemas -p 1 -c cleanup.policy=compact");
    let value =
        json!({"subject": "old", "version": 3, "id": 21, "schema": "\"int\"", "deleted": false});
    let record =
        format!("{}|{value}\n", r#"{"keytype":"SCHEMA","subject":"old","version":3,"magic":1}"#);
    let write = || machine.pipe(&record, "produce _schemas -K |");
    write().succeeds();
    machine.registry("GET /subjects", &[], "").refuses(500, "ottla schema adopt");

    machine.run("schema adopt");
    assert_eq!(machine.registry("GET /subjects/old/versions/3", &[], "").json()["id"], 21);
    assert!(register(&machine, "new", "a.avsc", AVRO).as_i64().unwrap() > 100_000);
    write().fails(1, "only the schema registry");
    machine.try_run("topic delete _schemas --yes").fails(1, "schema.registry.owner");
    machine.try_run("config set --topic _schemas cleanup.policy=delete --yes").fails(1, "compact");
}

#[test]
fn an_import_keeps_ids_and_deletions_and_another_registry_serves_decoding() {
    let source = Machine::with_open_node(LISTEN);
    register(&source, "first", "int.avsc", "\"int\"");
    let id = register(&source, "orders-value", "a.avsc", AVRO);
    source.run("schema delete first --yes");
    source.run("schema level orders-value --set FULL");
    let url = source.registry_url();

    let target = Machine::with_open_node(&format!("-D schema.registry.external.url={url}"));
    target.pipe(ORDERS, &format!("produce orders --schema --registry {url}")).succeeds();
    let export = "/api/export?topic=orders&format=jsonl&decode=true&filter=value.total%3E100";
    assert_eq!(target.get(export).json()["decoded_value"], json!({"total": 500}));

    for _ in 0..2 {
        assert_eq!(
            target.run(&format!("schema import --from {url}")),
            "Imported 2 versions of 2 subjects.\n"
        );
    }
    let listed: Value = target.run("schema list --json").parse().unwrap();
    assert_eq!((&listed["subject"], &listed["id"]), (&json!("orders-value"), &id));
    assert_eq!(
        target.run("schema get --id 1") + &target.run("schema level orders-value"),
        "\"int\"\nFULL\n"
    );
    assert_eq!(target.run("consume orders -e --decode"), ORDERS);
    assert!(register(&target, "new", "long.avsc", "\"long\"").as_i64().unwrap() > 100_000);
}

#[test]
fn the_listener_has_the_logins_and_acls_of_the_node() {
    let mut machine = Machine::new();
    machine.run(&format!("security init --node {}", machine.address()));
    machine
        .serve(&format!("--config security/node1/server.properties --cluster-id secure {LISTEN}"));
    machine.pipe("right\n", &format!("user add shop --password-stdin {ADMIN}")).succeeds();
    machine.run(&format!("acl allow --user shop --topic orders --operation write {ADMIN}"));
    fs::write(machine.path("a.avsc"), AVRO).unwrap();
    machine.run(&format!("schema register secret a.avsc {ADMIN}"));

    let basic =
        |password| format!("Authorization: Basic {}", STANDARD.encode(format!("shop:{password}")));
    let as_shop = |request: &str| {
        machine.registry(request, &[&basic("right"), JSON], r#"{"schema":"\"int\""}"#)
    };
    machine.registry("GET /subjects", &[], "").refuses(401, "log in");
    machine.registry("GET /subjects", &[&basic("wrong")], "").refuses(401, "refused");
    machine
        .registry("GET /subjects", &[&basic("right"), "Origin: http://other.example"], "")
        .refuses(403, "web page");

    assert_eq!(as_shop("POST /subjects/orders-value/versions").json()["id"], 2);
    assert_eq!(as_shop("GET /subjects").json(), json!(["orders-value"]));
    as_shop("GET /schemas/ids/1").refuses(403, "Describe");
    as_shop("POST /subjects/secret/versions").refuses(403, "schema:secret");
    as_shop("DELETE /subjects/orders-value").refuses(403, "Delete");
    assert!(machine.read("node.err").contains("RegisterSchema"));
}

#[test]
fn a_refused_record_tells_nothing_of_a_schema_that_its_producer_may_not_read() {
    let mut machine = Machine::new();
    machine.run(&format!("security init --node {}", machine.address()));
    machine.serve("--config security/node1/server.properties --cluster-id secure");
    machine.pipe("right\n", &format!("user add shop --password-stdin {ADMIN}")).succeeds();
    machine.run(&format!("acl allow --user shop --topic own --operation write {ADMIN}"));
    fs::write(machine.path("a.avsc"), AVRO).unwrap();
    machine.run(&format!("schema register Order a.avsc {ADMIN}"));
    machine.run(&format!("topic create own -c confluent.value.schema.validation=true {ADMIN}"));

    let produce = |login: &str| {
        machine.pipe(&framed(1, b"\x80"), &format!("produce own --input json {login}"))
    };
    for (strategy, detail) in
        [("TopicRecordNameStrategy", "own-Order"), ("RecordNameStrategy", "Order.total")]
    {
        machine.run(&format!(
            "config set --topic own schema.validation.mode=payload {ADMIN} \
             confluent.value.subject.name.strategy=io.confluent.kafka.serializers.subject.{strategy}"
        ));
        produce(ADMIN).fails(1, detail);

        let refused = produce(SHOP_LOGIN);
        assert!(!refused.stderr.contains("Order"), "{}", refused.stderr);
        refused.fails(1, "the reason needs Describe");
    }
}

#[test]
fn an_import_binds_no_reference_to_another_schema() {
    let [source, target] = [LISTEN, ""].map(Machine::with_open_node);
    register(&source, "order", "a.avsc", AVRO);
    fs::write(source.path("user.avsc"), r#"["null","Order"]"#).unwrap();
    source.run("schema register user user.avsc --reference Order=order");
    register(&target, "order", "a.avsc", &AVRO.replace("total", "fee"));

    target
        .try_run(&format!("schema import --from {}", source.registry_url()))
        .fails(7, "which was not imported");
    target.try_run("schema get --id 2").fails(3, "no id 2");
}

#[test]
fn an_import_weakens_neither_the_level_nor_the_mode() {
    let [source, target] = [LISTEN, LISTEN].map(Machine::with_open_node);
    source.run("schema level --set NONE");
    target.run("schema level --set FULL");
    let import = || target.try_run(&format!("schema import --from {}", source.registry_url()));

    import().fails(7, "the level stays");
    assert_eq!(target.run("schema level"), "FULL\n");
    target.registry("PUT /mode", &[JSON], r#"{"mode":"READONLY"}"#).json();
    import().fails(1, "read-only");
}

#[test]
fn a_repeated_import_brings_back_nothing_that_was_deleted_here_and_says_so() {
    let [source, target] = [LISTEN, LISTEN].map(Machine::with_open_node);
    let import = || target.try_run(&format!("schema import --from {}", source.registry_url()));
    import().fails(7, "lists no schema");

    for (subject, text) in
        [("s", "\"int\""), ("s", "\"long\""), ("purged", AVRO), ("old", "\"null\"")]
    {
        register(&source, subject, "a.avsc", text);
    }
    import().succeeds();

    source.run("schema delete old --yes");
    target.run("schema delete s --version 2 --yes");
    import().fails(7, "version 2 of \"s\" (id 2): it was deleted here");
    target.run("schema delete purged --permanent --yes");
    import().fails(7, "deleted here for good");

    assert_eq!(target.registry("GET /subjects", &[], "").json(), json!(["s"]));
    assert_eq!(target.registry("GET /subjects/s/versions", &[], "").json(), json!([1]));
}

#[test]
fn an_import_says_that_its_login_does_not_see_all_of_the_source() {
    let mut source = Machine::new();
    source.run(&format!("security init --node {}", source.address()));
    source
        .serve(&format!("--config security/node1/server.properties --cluster-id secure {LISTEN}"));
    source.pipe("right\n", &format!("user add shop --password-stdin {ADMIN}")).succeeds();
    source.run(&format!("acl allow --user shop --topic orders --operation describe {ADMIN}"));
    for (subject, text) in [("orders-value", AVRO), ("secret", "\"int\"")] {
        fs::write(source.path("a.avsc"), text).unwrap();
        source.run(&format!("schema register {subject} a.avsc {ADMIN}"));
    }

    let url = source.registry_url().replace("://", "://shop:right@");
    let target = Machine::with_open_node("");
    target.try_run(&format!("schema import --from {url}")).fails(7, "the id 2 in no subject");
}

#[test]
fn the_registry_that_a_clients_properties_name_is_asked_with_their_login() {
    let mut company = Machine::new();
    company.run(&format!("security init --node {}", company.address()));
    company
        .serve(&format!("--config security/node1/server.properties --cluster-id secure {LISTEN}"));
    company.pipe("50%41\n", &format!("user add shop --password-stdin {ADMIN}")).succeeds();
    company.run(&format!("acl allow --user shop --topic orders --operation write {ADMIN}"));
    fs::write(company.path("a.avsc"), AVRO).unwrap();
    company.run(&format!("schema register orders-value a.avsc {ADMIN}"));

    let machine = Machine::with_open_node("");
    let url = company.registry_url();
    let stopped = machine.controller_address();
    let properties = format!(
        "\u{feff}schema.registry.url=http://{stopped}, {url}/ \r\n\
         basic.auth.credentials.source=USER_INFO\r\n\
         schema.registry.basic.auth.user.info=shop:50%41\r\n"
    );
    fs::write(machine.path("client.properties"), properties).unwrap();
    fs::write(machine.path("next.avsc"), AVRO.replace("total", "weight")).unwrap();
    let file = "--command-config client.properties";
    machine.run(&format!("profile create saved -b {} {file}", machine.address()));

    let flags = format!("-X schema.registry.url={url} -X basic.auth.user.info=shop:50%41");
    for source in [file, "--profile saved", &flags] {
        let checked = machine.try_run(&format!("schema check orders-value next.avsc {source}"));
        assert_eq!(checked.code, Some(10), "{checked:?}");
    }
    machine.pipe(ORDERS, &format!("produce orders --schema {file}")).succeeds();
    assert_eq!(machine.run(&format!("consume orders -e --decode {file}")), ORDERS);

    let list = |more: &str| machine.try_run(&format!("schema list --json {file} {more}"));
    assert_eq!(list("-X schema.registry.url=").succeeds(), "");
    list("-X basic.auth.credentials.source=SASL_INHERIT").fails(78, "schema.registry.url");
    list(&format!("--registry {}", url.replace("127.0.0.1", "localhost"))).fails(6, "log in");
}

#[test]
fn an_import_fills_the_cluster_although_the_properties_name_its_source() {
    let source = Machine::with_open_node(LISTEN);
    register(&source, "orders-value", "a.avsc", AVRO);
    let url = source.registry_url();

    let target = Machine::with_open_node("");
    target.run(&format!("schema import --from {url} -X schema.registry.url={url}"));

    assert!(target.run("schema list").contains("orders-value"));
}

#[test]
fn the_registry_answers_addresses_and_start_scripts_but_no_web_site() {
    let machine = Machine::with_open_node(LISTEN);
    let head = machine.registry("HEAD /subjects", &[], "");
    assert_eq!((head.status, head.body.as_str()), (200, ""));

    let named = |host| machine.registry("GET /subjects", &[&format!("Host: {host}:8081")], "");
    for host in ["localhost", "192.0.2.7", "[2001:db8::7]"] {
        assert_eq!(named(host).json(), json!([]), "{host}");
    }
    // No container calls another on loopback, so there a name without a dot is that of a web site.
    for host in ["intranet", "www.example.com", "example.", "192.0.2.7.example.com"] {
        named(host).refuses(403, "console.hosts");
    }
}

#[test]
fn an_avro_schema_is_found_whatever_the_order_of_the_members_of_its_objects() {
    let machine = Machine::with_open_node(LISTEN);
    let post = |path: &str, field: &str| {
        let schema = format!("{{'type':'record','name':'R','fields':[{{'name':'f',{field}}}]}}");
        let body = json!({"schema": schema.replace('\'', "\"")}).to_string();
        machine.registry(&format!("POST /subjects/{path}"), &[JSON], &body)
    };

    for (subject, first, reordered) in [
        (
            "decimal",
            "'type':{'type':'bytes','logicalType':'decimal','precision':9,'scale':2}",
            "'type':{'scale':2,'precision':9,'logicalType':'decimal','type':'bytes'}",
        ),
        (
            "nested",
            "'type':'int','z':[{'b':1,'a':2}],'y':0",
            "'y':0,'z':[{'a':2,'b':1}],'type':'int'",
        ),
        (
            "default",
            "'type':{'type':'map','values':'int'},'default':{'b':1,'a':2}",
            "'type':{'type':'map','values':'int'},'default':{'a':2,'b':1}",
        ),
    ] {
        let versions = format!("{subject}/versions");
        let id = post(&versions, first).json()["id"].clone();

        assert_eq!(post(subject, reordered).json()["version"], 1);
        assert_eq!(post(&versions, reordered).json()["id"], id);
        assert_eq!(post(subject, &reordered.replace('2', "3")).status, 404);
    }
}

#[test]
fn a_comment_does_not_hide_the_format_of_a_schema() {
    let machine = Machine::with_open_node("");
    for (subject, text) in [("AVRO", AVRO), ("PROTOBUF", PROTOBUF)] {
        register(&machine, subject, "schema", &format!("// Orders\n/* {{ */ {text}"));
        let listed: Value = machine.run(&format!("schema list {subject} --json")).parse().unwrap();
        assert_eq!(listed["format"], subject);
    }

    fs::write(machine.path("j.json"), format!("// Orders\n{JSON_SCHEMA}")).unwrap();
    machine.try_run("schema register j j.json").fails(1, "JSON has no comments");
}
