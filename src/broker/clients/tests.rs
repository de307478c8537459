//! The table of clients, without a node. `node/tests/clients` has the requests that fill it.

use std::net::Ipv4Addr;
use std::time::Duration;

use super::activity::TOPICS_MAX;
use super::closed::CLIENTS_MAX;
use super::*;

fn at(ms: u64) -> Instant {
    Instant(Duration::from_millis(ms))
}

/// A connection that has sent one request of 100 bytes.
fn connect<'a>(table: &'a ClientTable, client_id: &str, now: Instant) -> ClientEntry<'a> {
    let record = Arc::new(ConnectionRecord::default());
    record.on_client_id(client_id);
    record.on_request(100, now);

    let peer = (Ipv4Addr::LOCALHOST, 4711).into();
    table.add(peer, "PLAINTEXT".into(), &Principal::anonymous(), record, now)
}

fn report(table: &ClientTable, now: Instant) -> Report {
    table.report(&MetadataImage::default(), &Access::ALL, now)
}

#[test]
fn a_million_short_connections_with_different_ids_leave_a_bounded_table() {
    const COUNT: u64 = 1_000_000;
    let table = ClientTable::new(at(0));
    for number in 0..COUNT {
        drop(connect(&table, &number.to_string(), at(number)));
    }

    assert!(table.connections.lock().open.is_empty());
    let report = report(&table, at(COUNT));
    assert_eq!(report.entries.len(), CLIENTS_MAX);
    assert_eq!(report.entries[0].client_id, "999999");
    assert!(report.has_forgotten);
    assert_eq!(report.remembered_ms, CLIENTS_MAX as u64 + 1);
}

#[test]
fn a_client_that_reconnects_keeps_one_entry_and_displaces_nobody() {
    let table = ClientTable::new(at(0));
    drop(connect(&table, "nightly", at(0)));
    for _ in 0..2 * CLIENTS_MAX {
        drop(connect(&table, "script", at(500)));
    }
    let _open = connect(&table, "script", at(900));

    let report = report(&table, at(1000));
    let entries = report.entries.iter();
    let facts = entries.map(|entry| (&*entry.client_id, entry.port, entry.received.bytes));
    let of_script = 200 * CLIENTS_MAX as u64;
    assert_eq!(
        Vec::from_iter(facts),
        [("script", Some(4711), 100), ("script", None, of_script), ("nightly", None, 100)]
    );
    assert_eq!((report.has_forgotten, report.remembered_ms), (false, 1000));
}

#[test]
fn a_connection_without_a_request_is_not_remembered() {
    let table = ClientTable::new(at(0));
    let peer = (Ipv4Addr::LOCALHOST, 1).into();
    let probe = table.add(peer, "SSL".into(), &Principal::anonymous(), Arc::default(), at(0));
    assert_eq!(report(&table, at(0)).entries.len(), 1);

    drop(probe);
    assert_eq!(report(&table, at(0)).entries.len(), 0);
}

#[test]
fn a_connection_keeps_a_bounded_part_of_what_its_client_names() {
    let table = ClientTable::new(at(0));
    let long = "x".repeat(32_000);
    let entry = connect(&table, &long, at(0));

    let record = &entry.connection.record;
    for number in 0..10_000_u128 {
        record.on_written(TopicId(number.to_be_bytes()));
        record.on_group(&format!("{number}{long}"));
    }
    record.on_rejected(&long, at(0));
    assert_eq!(record.activity().writes.items().len(), TOPICS_MAX);

    let report = report(&table, at(0));
    assert!(report.entries[0].is_truncated);
    assert!(postcard::to_vec(&report).unwrap().len() < 4096);
}

#[test]
fn a_full_report_counts_the_connections_that_it_leaves_out() {
    const COUNT: usize = 8000;
    let table = ClientTable::new(at(0));
    let long = "x".repeat(300);

    let open = Vec::from_iter((0..COUNT).map(|_| connect(&table, &long, at(0))));
    for entry in &open {
        (0..8).for_each(|number| entry.connection.record.on_group(&format!("{number}{long}")));
    }

    let report = report(&table, at(0));
    assert!(report.omitted > 0);
    assert_eq!(report.entries.len() + report.omitted as usize, COUNT);
}
