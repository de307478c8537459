//! TLS, logins and ACLs.

use std::fs;

use ottla_protocol::messages::api_versions_request::ApiVersionsRequest;
use ottla_protocol::messages::metadata_request::MetadataRequest;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

use super::harness::{ADMIN, Machine, OPEN_ACLS, SECURE_NODE, scram};
use crate::node::harness::addresses::{first_port, new_host};
use crate::node::harness::calls::METADATA;
use crate::node::harness::eventually;

/// The exit code of a refusal.
const NOT_ALLOWED: i32 = 6;
const BAD_CONFIGURATION: i32 = 78;

#[test]
fn only_a_certificate_of_the_authority_logs_in() {
    let machine = Machine::with_secure_node();
    // The same names, from another authority.
    machine.run(&format!("security init --dir foreign --node {}", machine.address()));
    let listener = format!("{}:{}", machine.host, first_port() + 2);
    let tls = format!("-b {listener} -X security.protocol=SSL -X ssl.ca.location=security/ca.pem");
    let key = |dir| format!("-X ssl.keystore.location={dir}/node1/node.pem");

    machine.run(&format!("topic create trusted {tls} {}", key("security")));
    let foreign = machine.try_run(&format!("topic create foreign {tls} {}", key("foreign")));
    foreign.fails(NOT_ALLOWED, "certificate");
    machine.try_run(&format!("topic create anonymous {tls}")).fails(NOT_ALLOWED, "certificate");

    let topics = machine.run(&format!("topic list --json {ADMIN}"));
    assert!(topics.lines().count() == 1 && topics.contains("trusted"), "{topics}");
}

#[test]
fn a_client_refuses_a_node_of_another_authority_or_with_another_name() {
    let machine = Machine::with_secure_node();
    let list = "topic list --command-config security/admin.librdkafka.conf";
    machine.run(list);

    machine.run(&format!("security init --dir foreign --node {}", machine.address()));
    let distrusting = machine.try_run(&format!("{list} -X ssl.ca.location=foreign/ca.pem"));
    distrusting.fails(NOT_ALLOWED, "certificate");

    // The same authority certifies a further node, whose file is then put in the wrong place.
    machine.run(&format!("security init --node {} --node {}", machine.address(), new_host()));
    fs::rename(machine.path("security/node2/node.pem"), machine.path("security/node1/node.pem"))
        .unwrap();
    machine.reload();
    eventually("the new certificate is refused", || machine.try_run(list).code != Some(0));
    machine.try_run(list).fails(NOT_ALLOWED, "is not valid for");
    machine.run(&format!("{list} -X ssl.endpoint.identification.algorithm=none"));
}

#[test]
fn only_the_password_of_an_existing_user_logs_in_by_scram() {
    let machine = Machine::with_secure_node();
    let log_in = |password| machine.try_run(&format!("topic list {}", scram("shop", password)));
    log_in("right").fails(NOT_ALLOWED, "login");

    machine.pipe("right\n", &format!("user add shop --password-stdin {ADMIN}")).succeeds();
    log_in("right").succeeds();
    log_in("wrong").fails(NOT_ALLOWED, "login");
}

#[test]
fn a_request_before_the_login_closes_the_connection() {
    let mut machine = Machine::new();
    let listener = format!("SASL_PLAINTEXT://{}", machine.address());
    machine.serve(&format!("-D listeners={listener} -D sasl.enabled.mechanisms=SCRAM-SHA-512"));

    let mut wire = machine.connect();
    assert_eq!(wire.call(&ApiVersionsRequest::default(), 0).error_code, 0);
    wire.send(&MetadataRequest::default(), METADATA);
    wire.expect_closed();
}

#[test]
fn a_user_may_do_only_what_an_acl_allows() {
    let machine = Machine::with_secure_node();
    machine.run(&format!("topic create orders {ADMIN}"));
    machine.pipe("secret\n", &format!("user add shop --password-stdin {ADMIN}")).succeeds();
    let shop = scram("shop", "secret");
    let produce = |input| machine.pipe(input, &format!("produce orders {shop}"));
    produce("refused\n").fails(NOT_ALLOWED, "TOPIC_AUTHORIZATION_FAILED");

    machine.run(&format!("acl allow --user shop --producer --topic orders {ADMIN}"));
    produce("allowed\n").succeeds();
    let consumed = machine.try_run(&format!("consume orders -e {shop}"));
    consumed.fails(NOT_ALLOWED, "TOPIC_AUTHORIZATION_FAILED");

    machine.run(&format!("acl deny --user shop --operation write --topic orders {ADMIN}"));
    produce("denied\n").fails(NOT_ALLOWED, "AUTHORIZATION_FAILED");
    assert_eq!(machine.run(&format!("consume orders -e {ADMIN}")), "allowed\n");

    let is_audit = |line: &str| line.contains("audit: refused") && line.contains("User:shop");
    eventually("the refusal is logged", || machine.read("node.err").lines().any(is_audit));
}

#[test]
fn required_certificates_without_a_truststore_end_the_start() {
    let machine = Machine::new();
    machine.run(&format!("security init --node {}", machine.address()));
    let options = machine.read("security/node1/server.properties");
    let kept = Vec::from_iter(options.lines().filter(|line| !line.contains("truststore")));
    fs::write(machine.path("security/node1/server.properties"), kept.join("\n")).unwrap();

    let start = machine.try_run(&format!("{SECURE_NODE} --cluster-id secure --http off"));
    start.fails(BAD_CONFIGURATION, "every public authority could certify clients");
}

#[test]
fn a_node_ignores_the_acls_of_its_cluster_only_if_it_is_told_to() {
    let mut machine = Machine::with_open_node(OPEN_ACLS);
    machine.pipe("secret", "produce salaries").succeeds();
    machine.run("acl deny --user ANONYMOUS --operation read --topic salaries");
    machine.kill();

    let forgetful = format!("--listen {} --data-dir data --http off", machine.address());
    machine.try_run(&forgetful).fails(BAD_CONFIGURATION, "this node would ignore them");

    machine.start("-D authorizer.class.name=none");
    assert_eq!(machine.run("consume salaries -e"), "secret\n");
}

/// A certificate that ends at the start of this year.
fn until_year(name: &str, year: i32, is_ca: IsCa) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_after = rcgen::date_time_ymd(year, 1, 1);
    params.is_ca = is_ca;
    params
}

#[test]
fn a_certificate_ends_with_the_first_authority_up_to_the_trusted_one() {
    let authority = |name, year| until_year(name, year, IsCa::Ca(BasicConstraints::Unconstrained));
    let key = || KeyPair::generate().unwrap();
    let root = CertifiedIssuer::self_signed(authority("root", 2010), key()).unwrap();
    let issuer = CertifiedIssuer::signed_by(authority("issuer", 2020), key(), &root).unwrap();
    let own_key = key();
    let own = until_year("node", 2200, IsCa::NoCa).signed_by(&own_key, &issuer).unwrap();

    for (trusted, year) in [(issuer.pem(), 2020), (root.pem(), 2010)] {
        let mut machine = Machine::new();
        let keystore = [own_key.serialize_pem(), own.pem(), issuer.pem(), root.pem()].concat();
        fs::write(machine.path("node.pem"), keystore).unwrap();
        fs::write(machine.path("ca.pem"), trusted).unwrap();
        machine.serve(&format!(
            "-D listeners=PLAINTEXT://{},SSL://{} -D ssl.keystore.location=node.pem \
             -D ssl.keystore.type=PEM -D ssl.truststore.location=ca.pem -D ssl.truststore.type=PEM",
            machine.address(),
            machine.controller_address(),
        ));

        let end = rcgen::date_time_ymd(year, 1, 1).unix_timestamp();
        let sample =
            format!("ottla_certificate_expiry_timestamp_seconds{{listener=\"SSL\"}} {end}");
        assert!(machine.get("/metrics").body.contains(&sample), "{sample}");
        let health = machine.try_run("cluster health");
        assert!(health.stdout.contains("an authority above the certificate"), "{health:?}");
    }
}
