//! Which images end the pauses of clients.

use ottla_metadata::image::MetadataImage;
use ottla_protocol::messages::client_quota_record::{ClientQuotaRecord, EntityData};

use super::*;

/// In a map of their own, as from a snapshot.
fn quotas(value: f64) -> ClientQuotas {
    let entity = vec![EntityData { entity_type: "user".into(), entity_name: None }];
    let record =
        ClientQuotaRecord { entity, key: "producer_byte_rate".into(), value, remove: false };

    let mut image = MetadataImage::default();
    image.apply(&record.into(), 0).unwrap();
    image.quotas
}

#[test]
fn only_other_quotas_are_a_change() {
    let throttle = ClientThrottle::new(&BrokerConfig::default());
    throttle.on_image(&quotas(100.0));
    let version = throttle.version();

    throttle.on_image(&quotas(100.0));
    assert_eq!(throttle.version(), version);

    throttle.on_image(&quotas(200.0));
    assert_ne!(throttle.version(), version);
}
