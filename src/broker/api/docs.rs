//! The page that lists every API, written from the table itself.

use std::fmt::Write;

use ottla_protocol::api::ApiKey;

use super::table::{APIS, Api, Class, Listeners};

const HEAD: &str = "\
# APIs

Generated from `src/broker/api/table.rs`; `OTTLA_WRITE_DOCS=1 cargo test docs` writes it.

ApiVersions answers exactly these versions. The last column says which operations are checked on which
types of resources if there is an authorizer; [ACLs](security.md#acls) says when.

| API | key | versions | listeners | on one connection | operations |
|---|---|---|---|---|---|
";

const MISSING_HEAD: &str = "
## Not served yet

A request of one of these closes its connection, as a request of an unknown version does.

";

/// The whole page, in Markdown.
pub fn page() -> String {
    let mut page = HEAD.to_owned();
    for api in APIS {
        let operations = api.authorization.iter();
        let operations = operations.map(|(operation, resource)| format!("{operation} {resource}"));
        writeln!(
            page,
            "| {} | {} | {} to {} | {} | {} | {} |",
            api.key,
            api.key.code(),
            api.versions.start(),
            api.versions.end(),
            on_listeners(api.listeners),
            on_one_connection(api.class),
            operations.collect::<Vec<_>>().join(", "),
        )
        .expect("writing to a string does not fail");
    }
    let is_missing =
        |key: &ApiKey| !key.is_retired() && key.on_broker() && Api::find(key.code()).is_none();
    let missing: Vec<String> =
        ApiKey::all().filter(is_missing).map(|key| key.to_string()).collect();
    if !missing.is_empty() {
        page.push_str(MISSING_HEAD);
        page.push_str(&missing.join(", "));
        page.push('\n');
    }
    page
}

fn on_listeners(listeners: Listeners) -> &'static str {
    match listeners {
        Listeners::Broker => "broker",
        Listeners::All => "broker, controller",
        Listeners::Controller => "controller",
    }
}

fn on_one_connection(class: Class) -> &'static str {
    match class {
        Class::Plain | Class::Listing => "one at a time",
        Class::Append => "several at once",
        Class::LongPoll => "one at a time; a shutdown does not wait for it",
    }
}
