//! Files and environments as people have them. Each gives the broker of a clean one, or a refusal with the cause.

use super::sources::builder::{ConfigBuilder, StartupConfig};
use super::sources::spelling;
use super::sources::variable::Variable;
use super::tables::broker::{BROKER_OPTIONS, BrokerConfig};

const CLEAN: &str = "log.dirs=/var/ottla\nnode.id=7\nlisteners=PLAINTEXT://a:1\nnum.partitions=3\n";

/// Kafka's `config/kraft/server.properties`, without what does not matter here.
const KRAFT: &str = "process.roles=broker,controller\nnode.id=1\n\
    controller.quorum.voters=1@localhost:9093\nlisteners=PLAINTEXT://:9092,CONTROLLER://:9093\n\
    inter.broker.listener.name=PLAINTEXT\ncontroller.listener.names=CONTROLLER\n\
    advertised.listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093\n\
    listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL\n";

fn lookup(reference: Variable<'_>) -> Result<String, String> {
    match reference {
        Variable::Env("ID") => Ok("7".to_owned()),
        Variable::File { path: "/opt/kafka/a", key: "dirs" } => Ok("/var/ottla".to_owned()),
        Variable::File { path: "/opt/kafka/init/count", key: "" } => Ok("3\n".to_owned()),
        _ => Err("not there".to_owned()),
    }
}

/// The start of a new node, as the command line makes it. An empty `file` is none. `variables` has one `NAME=VALUE` a line.
fn new_node(file: impl AsRef<[u8]>, variables: &str) -> Result<StartupConfig, String> {
    let mut settings = ConfigBuilder::default();
    if !file.as_ref().is_empty() {
        settings.add_file("server.config", file.as_ref()).map_err(|error| error.to_string())?;
    }
    let pairs = variables.split('\n').filter_map(|line| line.trim_start().split_once('='));
    settings.add_environment(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
    settings.expand_references(&mut lookup).map_err(|error| error.to_string())?;
    settings
        .resolve_hosts(|_| Ok(vec![[10, 0, 0, 1].into()]))
        .map_err(|error| error.to_string())?;
    let doubts = settings.doubts();
    let start = settings
        .build("here", false)
        .map_err(|errors| errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))?;
    if doubts.is_empty() { Ok(start) } else { Err(doubts.join("\n")) }
}

#[track_caller]
fn assert_clean(file: impl AsRef<[u8]>, variables: &str) {
    let start = new_node(file, variables).unwrap();
    assert_eq!(start.config, new_node(CLEAN, "").unwrap().config);
    assert_eq!(start.config.data_dirs(), ["/var/ottla"]);
    assert_eq!(start.warnings, Vec::<String>::new());
}

#[track_caller]
fn assert_refused(file: &str, variables: &str, cause: &str) {
    let said =
        new_node(file, variables).err().unwrap_or_else(|| panic!("{file}{variables} starts"));
    assert!(said.contains(cause), "{file}{variables}: {said}");
}

#[test]
fn a_file_is_the_same_however_it_was_saved() {
    assert_clean(format!("\u{feff}{CLEAN}"), "");
    assert_clean(
        format!("\u{feff}{CLEAN}").encode_utf16().flat_map(u16::to_be_bytes).collect::<Vec<_>>(),
        "",
    );
    assert_clean([b"# caf\xe9\r", CLEAN.as_bytes()].concat(), "");
    assert_clean(CLEAN.replace('\n', " \r\n\u{feff}"), "");
    assert_clean(CLEAN.replace('=', "\u{a0}=\u{a0}"), "");
    assert_clean(CLEAN.replace("log.dirs", "LOG_DIRS").replace("node.id", "Broker.Id"), "");
    assert_clean(format!("{CLEAN}LOG.DIRS=/elsewhere"), "");
}

#[test]
fn the_name_of_a_file_says_its_format() {
    let toml = CLEAN.replace('=', "\u{a0}= '").replace('\n', "' # TOML\r");
    let read = |name: &str, text: &str| {
        let mut settings = ConfigBuilder::default();
        settings.add_file(name, text.as_bytes()).map_err(|error| error.to_string())?;
        Ok::<_, String>(settings.build("here", false).unwrap().config)
    };

    assert_eq!(read("ottla.toml", &toml), Ok(new_node(CLEAN, "").unwrap().config));
    assert_refused(&toml, "", "line 1 is TOML");
    assert!(read("ottla.toml", CLEAN).unwrap_err().contains("end its name with .properties"));
}

#[test]
fn what_was_not_understood_starts_no_cluster() {
    for (file, cause) in [
        ("{\n  \"log.dirs\": \"/a\"\n}", "server.config"),
        ("bootstrap.servers=a:1\ngroup.id=b", "none of its keys"),
        ("export KAFKA_LOG_DIRS=/a\nexport KAFKA_NODE_ID=2", "none of its keys"),
        ("node.id=1\nlog.dris=/a", "did you mean log.dirs?"),
        ("node.id=1\nexport log.dirs=/a", "did you mean log.dirs?"),
        ("node.id=1\ndataDir=/a", "did you mean log.dirs?"),
        ("node.id=1\nlog.dirs＝/a", "did you mean log.dirs?"),
        ("node.id = 1\n[server]\nlog.dirs = \"/a\"", "line 2 is TOML"),
        ("log.dirs=/a\nnodeid=2", "did you mean node.id?"),
        ("log.dirs=/a\nlistener=PLAINTEXT://:1", "did you mean listeners?"),
        ("log.dirs=/a\ncontroller.quorum.voter=1@a.b:1,2@b:1", "mean controller.quorum.voters?"),
        ("broker.rack=a\\\nlog.dirs=/a", "needs a line of its own"),
        ("log.dirs=/a # the volume", "a comment"),
        ("log.dirs=~/a", "a variable"),
        ("log.dirs=${HOME}/a", "a variable"),
        ("log.dirs=C:\\kafka\\logs", "a drive letter"),
        ("log.dirs=/a;/b", "several paths"),
        ("log.dirs=", "log.dirs (set by server.config line 1): it is empty"),
    ] {
        assert_refused(file, "", cause);
    }
    for (variable, cause) in [
        ("KAFKA_LOG_DIRS=\"/a\"", "quotes"),
        ("KAFKA_LOG_DIRS=/a/$(POD_NAME)", "a variable"),
        ("KAFKA_LOG_DIRS=/\u{fffd}", "not text"),
        ("KAFKA_LOGS_DIRS=/a", "KAFKA_LOGS_DIRS"),
        ("kafka_log_dirs=/a", "did you mean log.dirs?"),
        ("KAFKA_NODE_ID_COMMAND=hostname", "did you mean node.id?"),
        ("KAFKA_INITIAL_CONTROLLERS=0@a:1:b", "ottla storage format"),
    ] {
        assert_refused("", variable, cause);
    }
}

#[test]
fn other_unknown_keys_are_only_warnings() {
    let file = format!("{CLEAN}log.dris=/b\nnum.partition=1\nconfluent.http.server.listeners=a");
    assert_eq!(new_node(file, "").unwrap().warnings.len(), 3);
    let of_others = "KAFKA_BROKERS=a:1\nKAFKA_TOPIC=a\nKAFKA_REST_LISTENERS=http://a\nKAFKA_USER=a";
    assert_eq!(new_node("", of_others).unwrap().warnings.len(), 4);
}

#[test]
fn the_variables_of_each_image_give_the_same_broker() {
    for prefix in ["KAFKA_", "KAFKA_CFG_", "OTTLA_"] {
        let variable = |line: &str| {
            let (key, value) = line.split_once('=').unwrap();
            format!("{prefix}{}={value}\r\n", key.to_uppercase().replace('.', "_"))
        };
        assert_clean("", &CLEAN.lines().map(variable).collect::<String>());
    }
    assert_clean(CLEAN, "KAFKA_NODE_ID=1\nKAFKA_CFG_NODE_ID=7");
    assert_clean(
        CLEAN,
        "KAFKA_PORT=tcp://10.0.0.1:9092\nKAFKA_SSL_SERVICE_HOST=10.0.0.1\nOTTLA_PORT_9092_TCP_PROTO=tcp
         KAFKA_TOOLS_LOG4J_LOGLEVEL=ERROR\nKAFKA_OPTS=-Xmx1g\nKAFKA_ENABLE_KRAFT=yes",
    );
}

#[test]
fn an_empty_variable_sets_nothing() {
    let names = BROKER_OPTIONS.iter().map(|option| option.name);
    let names = names.filter(|name| *name != "log.cleanup.policy");
    let empty = |name: &str| format!("KAFKA_{}=\n", name.to_uppercase().replace('.', "_"));
    assert_clean(CLEAN, &names.map(empty).collect::<String>());
    let start = new_node(CLEAN, "KAFKA_LOG_CLEANUP_POLICY=").unwrap();
    assert!(!start.config.log_cleanup_policy.delete, "what Kafka keeps is not deleted");
    assert_refused("authorizer.class.name=a.B", "authorizer.class.name", "the only authorizer");
}

#[test]
fn listeners_follow_the_advertised_ones_as_in_the_images() {
    let listeners = |file, variables: &str| {
        let in_image = format!("{variables}\nOTTLA_IMAGE_LISTENERS=PLAINTEXT://localhost:9092");
        new_node(file, &in_image).unwrap().config.listeners
    };
    let two = "KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://kafka:29092,HOST://[::1]:9094
               KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=PLAINTEXT:PLAINTEXT,HOST:PLAINTEXT";
    assert_eq!(listeners("", two), ["PLAINTEXT://0.0.0.0:29092", "HOST://0.0.0.0:9094"]);
    let one = "KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://a:2";
    assert_eq!(listeners(CLEAN, one), ["PLAINTEXT://a:1"]);
    let bitnami = "KAFKA_CFG_ADVERTISED_LISTENERS=PLAINTEXT://a:2";
    assert_eq!(listeners("", bitnami), ["PLAINTEXT://:9092"]);
    let in_file = "advertised.listeners=PLAINTEXT://a:2";
    assert_eq!(listeners(in_file, ""), ["PLAINTEXT://localhost:9092"]);
}

#[test]
fn outside_of_the_image_an_advertised_address_opens_no_other() {
    let start = new_node("", "KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://localhost:9092").unwrap();
    assert_eq!(start.config.listeners, ["PLAINTEXT://localhost:9092"]);
}

#[test]
fn providers_have_the_names_and_limits_that_they_are_given() {
    let providers = "config.providers=e,f,d\n\
        config.providers.e.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider\n\
        config.providers.e.param.allowlist.pattern=I.\n\
        config.providers.f.class=org.apache.kafka.common.config.provider.FileConfigProvider\n\
        config.providers.d.class=org.apache.kafka.common.config.provider.DirectoryConfigProvider\n\
        config.providers.d.param.allowed.paths=/opt/kafka\n\
        config.providers.v.class=com.example.VaultConfigProvider\n";
    let uses = "node.id=${e:ID}\nlog.dirs=${f:/opt/kafka/a:dirs}\nlisteners=PLAINTEXT://a:1\n";
    assert_clean(format!("{uses}{providers}"), "KAFKA_NUM_PARTITIONS=${d:/opt/kafka/init:count}");
    for (reference, cause) in [
        ("${e:IDS}", "allowlist.pattern"),
        ("${d:/opt/kafka/../a:b}", "allowed.paths"),
        ("${d:/opt/kafka2:b}", "allowed.paths"),
        ("${f:/opt/kafka/a:none}", "not there"),
        ("${v:a:b}", "there are only"),
        ("${DIR:-/a}", "there are only"),
    ] {
        assert_refused(&format!("{providers}log.dirs={reference}"), "", cause);
    }
}

/// Kafka 4.4 accepts the first of each pair, too.
#[test]
fn values_may_have_any_form_that_kafka_accepts() {
    let assignors = "org.apache.kafka.coordinator.group.assignor.RangeAssignor, uniform";
    for (key, written, usual) in [
        ("num.partitions", "+003\\u0001", "3"),
        ("log.cleaner.min.cleanable.ratio", ".25F", "0.25"),
        ("log.retention.hours", "-2", "-1"),
        ("queued.max.request.bytes", "-5", "-1"),
        ("log.dirs", "/a,/a", "/a"),
        ("log.cleanup.policy", "compact , compact", "compact"),
        ("group.consumer.migration.policy", "UPGRADE", "upgrade"),
        ("group.consumer.assignors", assignors, "range,uniform"),
        ("process.roles", "broker,controller,broker", "broker,controller"),
        ("listeners", "PLAINTEXT://::1:9092", "PLAINTEXT://[::1]:9092"),
        ("listeners", "PLAINTEXT://[localhost]:9092", "PLAINTEXT://localhost:9092"),
        ("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,", "PLAINTEXT:PLAINTEXT"),
        ("controller.quorum.voters", "1@PLAINTEXT://localhost:9093", "1@localhost:9093"),
        ("controller.quorum.bootstrap.servers", "CONTROLLER://::1:9093", "[::1]:9093"),
        ("max.connections.per.ip.overrides", "a.b:5,::1:7,", "10.0.0.1:5,::1:7"),
    ] {
        let config = |value| new_node(format!("{KRAFT}{key}={value}\nadvertised.listeners="), "");
        assert_eq!(config(written).unwrap().config, config(usual).unwrap().config, "{key}");
    }
    assert_clean(format!("{CLEAN}metadata.log.dir=\nreplica.selector.class="), "");
}

#[test]
fn an_unknown_security_setting_is_refused_from_every_source() {
    for variable in [
        "KAFKA_CFG_AUTHORISER_CLASS_NAME=a.B",
        "KAFKA_LISTENER_NAME_SASL__SSL_PLAIN_SASL_JAAS_CONF=hunter2",
        "KAFKA_CLIENT_PASSWORDS=hunter2",
        "KAFKA_SSL_KEYSTORE_FILE=a.jks",
        "OTTLA_SSL_CLIENTAUTH=required",
        "kafka_authorizer_class_name=a.B",
    ] {
        let said = new_node(CLEAN, variable).unwrap_err();
        assert!(said.contains(variable.split('=').next().unwrap()), "{said}");
        assert!(said.contains("is not supported") && !said.contains("hunter2"), "{said}");
    }
    for line in ["SSL.CLIENTAUTH=required", "- ssl.client.auth=required", "ssl.key.pass=${v:a}"] {
        assert_refused(&format!("{CLEAN}{line}"), "", "line 5) is not supported");
    }
    let broker = "process.roles=broker\nnode.id=2\ncontroller.quorum.voters=1@a:1\n";
    let line = "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:TLS";
    assert_refused(&format!("{broker}{line}"), "", "CONTROLLER has security protocol TLS");
    for line in ["inter.broker.listener.name=SSL", "security.inter.broker.protocol=SSL"] {
        assert_refused(line, "", "SSL");
    }
}

#[test]
fn a_file_with_all_of_kafkas_defaults_starts() {
    let facts = include_str!("../../tests/golden/configs-4.4.0.tsv").lines();
    let rows = facts.map(|line| line.split('\t').collect::<Vec<_>>());
    let rows = rows.filter(|row| row[0] == "broker" && !row[5].starts_with('('));
    let rows = rows.filter(|row| row[5] != "null" || spelling::option(row[1]).is_none());
    let file: String = rows.map(|row| format!("{}={}\n", row[1], row[5])).collect();
    assert!(file.contains("ssl.protocol=TLS") && file.contains("sasl.enabled.mechanisms=GSSAPI"));
    new_node(file, "").unwrap();
}

#[test]
fn a_single_node_starts_whatever_is_said_about_other_nodes() {
    let internal = "listeners=INTERNAL://a:1\nlistener.security.protocol.map=INTERNAL:PLAINTEXT";
    for (file, variables) in [
        (internal, ""),
        (KRAFT, "OTTLA_LISTENERS=PLAINTEXT://localhost:1"),
        (KRAFT, "OTTLA_NODE_ID=5"),
        (KRAFT, "OTTLA_NODE_ID=5\nOTTLA_LISTENERS=PLAINTEXT://localhost:1"),
        ("controller.quorum.voters=1@kafka:9093", ""),
        ("controller.quorum.bootstrap.servers=localhost:9093", ""),
        ("inter.broker.listener.name=BROKER", ""),
        ("controller.listener.names=", ""),
        ("max.connections=0", ""),
    ] {
        let start = new_node(file, variables).unwrap_or_else(|said| panic!("{file}: {said}"));
        assert!(start.membership.is_alone(), "{file}");
        assert_eq!(start.warnings.len(), 1, "{file}: {:?}", start.warnings);
        assert_eq!(BrokerConfig::resolve(&start.layers), Ok(start.config));
    }
}

#[test]
fn a_node_that_may_have_others_does_not_start_alone() {
    let other_port = "OTTLA_NODE_ID=2\nOTTLA_LISTENERS=PLAINTEXT://:1,CONTROLLER://:2";
    for (file, variables) in [
        (KRAFT, other_port),
        ("controller.quorum.voters=2@there:9093", ""),
        ("controller.quorum.voters=1@localhost:9093,2@localhost:9094", ""),
        ("controller.quorum.bootstrap.servers=there:9093", ""),
        ("node.id=2\ncontroller.quorum.voters=1@localhost:9093", ""),
    ] {
        assert_refused(file, variables, "process.roles");
    }
}

const IMAGE: &str = "OTTLA_IMAGE_LISTENERS=PLAINTEXT://0.0.0.0:9092\nOTTLA_IMAGE_LOG_DIRS=/image\n";

#[test]
fn the_defaults_of_an_image_rank_below_every_other_source() {
    let config = |file, variables| new_node(file, &format!("{IMAGE}{variables}")).unwrap().config;
    assert_eq!(config("", "").listeners, ["PLAINTEXT://0.0.0.0:9092"]);
    assert_eq!(config("", "").data_dirs(), ["/image"]);

    assert_clean(CLEAN, IMAGE);
    assert_eq!(config("log.dir=/own", "").data_dirs(), ["/own"]);
    assert_eq!(config("", "KAFKA_LOG_DIRS=/own").data_dirs(), ["/own"]);
    assert_eq!(config("", "KAFKA_ADVERTISED_LISTENERS=SSL://a:2").listeners, ["SSL://0.0.0.0:2"]);
    assert_refused("node.id=1\nlog.dris=/own", IMAGE, "did you mean log.dirs?");
}

#[test]
fn a_security_protocol_is_accepted_only_if_all_listeners_for_clients_have_it() {
    let file = "listeners=IN://a:1,OUT://a:2\ninter.broker.listener.name=IN\n\
        listener.security.protocol.map=IN:SSL,OUT:SSL";
    let variable = "KAFKA_SECURITY_PROTOCOL=SSL";
    assert_eq!(new_node(file, variable).unwrap().config, new_node(file, "").unwrap().config);
    assert_refused(
        file.replace("OUT:SSL", "OUT:PLAINTEXT").as_str(),
        variable,
        "gets its protocol",
    );
}

#[test]
fn a_variable_that_replaces_the_listeners_of_a_file_is_named() {
    let warnings = new_node(CLEAN, "KAFKA_LISTENERS=PLAINTEXT://a:2,SSL://a:3").unwrap().warnings;
    assert!(warnings[0].contains("line 3 is ignored: environment variable KAFKA_LISTENERS"));
}

#[test]
fn bitnamis_users_become_accounts_of_their_listeners() {
    let file = "listeners=OUT://a:1,IN://a:2\ninter.broker.listener.name=IN\nlistener.security.protocol.map=OUT:SASL_SSL,IN:SASL_SSL";
    let users = "KAFKA_CLIENT_USERS=a,b\nKAFKA_CLIENT_PASSWORDS=1,2\nKAFKA_INTER_BROKER_PASSWORD_FILE=/opt/kafka/init/count";
    let layers = new_node(file, users).unwrap().layers;
    let line = |listener| layers.prefixed(listener, "plain.sasl.jaas.config").unwrap();
    assert!(line("OUT").ends_with(r#"required "user_a"="1" "user_b"="2";"#));
    assert!(line("IN").contains(r#"username="user" password="3" "user_user"="3""#));
    assert_eq!(layers.startup("initial.scram.users").unwrap().value.matches("SCRAM").count(), 4);

    assert_refused(file, "KAFKA_CLIENT_USERS=a", "no default password");
    assert_refused(file, "KAFKA_CLIENT_PASSWORDS_FILE=/no/file", "not there");
    assert_refused(CLEAN, users, "no listener asks for a login");
}

#[test]
fn the_http_listener_stands_for_a_listener_of_clients() {
    let file = "listeners=IN://a:1,OPEN://a:2,OUT://a:3\ninter.broker.listener.name=IN\nssl.client.auth=required\n\
        listener.security.protocol.map=IN:SASL_SSL,OPEN:PLAINTEXT,OUT:SSL";
    assert_eq!(new_node(file, "").unwrap().listener_behind_http(), Some("OUT"));
    assert_eq!(
        new_node(file, "OTTLA_HTTP_CLIENT_LISTENER=in").unwrap().listener_behind_http(),
        Some("IN")
    );
    assert_refused(file, "OTTLA_HTTP_CLIENT_LISTENER=other", "listeners has no other");
}

#[test]
fn an_http_listener_on_the_network_does_not_stand_for_one_on_loopback() {
    let file = "listeners=LOCAL://127.0.0.1:1,ALL://a:2\ninter.broker.listener.name=ALL\n\
        listener.security.protocol.map=LOCAL:SASL_PLAINTEXT,ALL:SASL_SSL";
    assert_eq!(new_node(file, "").unwrap().listener_behind_http(), Some("LOCAL"));
    let exposed = new_node(file, "OTTLA_HTTP_LISTENER=https://0.0.0.0:3").unwrap();
    assert_eq!(exposed.listener_behind_http(), Some("ALL"));
}
