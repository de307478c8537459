//! How the reports of several brokers become one list.

use super::report::Traffic;
use super::*;

fn entry(client_id: &str, port: Option<u16>) -> Entry {
    Entry {
        client_id: client_id.to_owned(),
        user: "shop".to_owned(),
        host: "192.0.2.17".to_owned(),
        listener: "SASL".to_owned(),
        port,
        ..Entry::default()
    }
}

/// Each broker has the topics `orders` and `payments`.
fn reports<const N: usize>(entries: [Vec<Entry>; N]) -> BTreeMap<i32, Report> {
    let topics = vec!["orders".to_owned(), "payments".to_owned()];
    let report = |entries| Report { entries, topics: topics.clone(), ..Report::default() };
    (1..).zip(entries.map(report)).collect()
}

fn on_topic(name: &str) -> Filter {
    Filter { topics: [name.to_owned()].into(), ..Filter::default() }
}

fn ids(reports: &BTreeMap<i32, Report>, filter: &Filter) -> Vec<String> {
    let rows = Listing::of(reports, filter, Rows::Clients).rows;
    rows.into_iter().map(|row| row.client_id).collect()
}

fn refusal(age_ms: u64, topic: &str) -> Option<Refusal> {
    Some(Refusal {
        age_ms,
        request: Some("Produce".to_owned()),
        error: Some("MESSAGE_TOO_LARGE".to_owned()),
        resource_type: Some("Topic".to_owned()),
        resource: Some(topic.to_owned()),
        partition: Some(3),
        message: None,
    })
}

#[test]
fn a_client_is_summed_over_all_brokers_and_the_busiest_comes_first() {
    let received = Traffic { bytes: 1000, bytes_per_second: 10 };
    let reports = reports([
        vec![
            entry("billing", Some(1)),
            Entry { writes: vec![0], received, idle_ms: 9, ..entry("checkout", Some(2)) },
        ],
        vec![
            Entry { writes: vec![1], received, idle_ms: 7, ..entry("checkout", None) },
            Entry { user: "other".to_owned(), ..entry("checkout", None) },
        ],
    ]);

    let rows = Listing::of(&reports, &Filter::default(), Rows::Clients).rows;
    let names = Vec::from_iter(rows.iter().map(|row| (&*row.client_id, &*row.user)));
    assert_eq!(names, [("checkout", "shop"), ("billing", "shop"), ("checkout", "other")]);

    let checkout = &rows[0];
    assert_eq!(joined(&checkout.writes), "orders,payments");
    assert_eq!((checkout.connections, checkout.idle_ms), (1, 7));
    assert_eq!((checkout.in_bytes, checkout.in_bytes_per_second), (2000, 20));
}

#[test]
fn a_group_on_one_broker_and_a_topic_on_another_select_all_open_connections_of_the_client() {
    let reports = reports([
        vec![Entry { groups: vec!["g".to_owned()], ..entry("billing", Some(1)) }],
        vec![
            Entry { reads: vec![0], ..entry("billing", Some(2)) },
            entry("billing", None),
            Entry { reads: vec![0], ..entry("export", Some(3)) },
        ],
    ]);

    let filter = Filter { group: Some("g".to_owned()), ..on_topic("orders") };
    let rows = Listing::of(&reports, &filter, Rows::Connections).rows;
    let connections = rows.into_iter().filter_map(|row| row.connection);
    let places = Vec::from_iter(connections.map(|connection| (connection.broker, connection.port)));
    assert_eq!(places, [(1, 1), (2, 2)]);
}

#[test]
fn the_newest_refusal_is_shown_and_selects_its_client() {
    let reports = reports([
        vec![Entry { refusal: refusal(60_000, "orders"), ..entry("checkout", None) }],
        vec![Entry { refusal: refusal(7_200_000, "payments"), ..entry("checkout", None) }],
    ]);

    let rows = Listing::of(&reports, &on_topic("orders"), Rows::Clients).rows;
    let expected = "Produce on Topic orders-3: MESSAGE_TOO_LARGE (1 minute ago)";
    assert_eq!(rows[0].trouble().as_deref(), Some(expected));
}

#[test]
fn nodes_are_listed_only_for_a_filter() {
    let node = Entry { is_node: true, ..entry("node-2", Some(1)) };
    let reports = reports([vec![node, entry("checkout", Some(2))]]);
    let on_listener = |name: &str| Filter { listener: Some(name.to_owned()), ..Filter::default() };

    assert_eq!(ids(&reports, &Filter::default()), ["checkout"]);
    assert_eq!(ids(&reports, &on_listener("sasl")), ["checkout", "node-2"]);
    assert_eq!(ids(&reports, &on_listener("PLAINTEXT")), [""; 0]);

    let notes = Listing::of(&reports, &Filter::default(), Rows::Clients).notes;
    assert_eq!(notes[1], "the list leaves out 1 connection between the nodes");
}

#[test]
fn an_empty_list_is_not_complete_where_a_bound_has_cut() {
    let is_complete =
        |reports| Listing::of(reports, &on_topic("orders"), Rows::Clients).is_complete();

    let whole = reports([vec![entry("connect", Some(1))]]);
    assert!(is_complete(&whole));

    let truncated = reports([vec![Entry { is_truncated: true, ..entry("connect", Some(1)) }]]);
    assert!(!is_complete(&truncated));

    let full = BTreeMap::from([(1, Report { omitted: 5, ..Report::default() })]);
    assert!(!is_complete(&full));
}

#[test]
fn each_broker_says_since_when_it_remembers() {
    let report =
        |remembered_ms, has_forgotten| Report { remembered_ms, has_forgotten, ..Report::default() };
    let all = [report(10_800_000, false), report(90_000, true), report(10_900_000, false)];

    assert_eq!(
        describe_memories(&(1..).zip(all).collect()),
        [
            "broker 2 remembers all clients since a full table dropped one (1 minute ago)",
            "brokers 1,3 remember all clients since the start (3 hours ago)",
        ]
    );
}
