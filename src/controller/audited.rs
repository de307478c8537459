//! Says which records of a decision go to the audit log, and in which words. Keys and salts are left out.

use ottla_metadata::acls;
use ottla_metadata::image::MetadataImage;
use ottla_protocol::messages::MetadataRecord;
use ottla_protocol::messages::client_quota_record::ClientQuotaRecord;
use ottla_security::audit::Change;

/// With the offsets of their records, which follow `image`.
pub(crate) fn changes(records: &[MetadataRecord], image: &MetadataImage) -> Vec<(i64, Change)> {
    let records = (image.provenance.end.0..).zip(records);
    records.filter_map(|(offset, record)| Some((offset, change(record, image)?))).collect()
}

fn change(record: &MetadataRecord, image: &MetadataImage) -> Option<Change> {
    use MetadataRecord as R;
    let (action, subject) = match record {
        R::AccessControlEntry(it) => ("CreateAcl", acls::of_record(it).to_string()),
        R::RemoveAccessControlEntry(it) => ("DeleteAcl", image.acls.get(it.id)?.to_string()),
        R::UserScramCredential(it) => ("SetCredential", credential(&it.name, it.mechanism)),
        R::RemoveUserScramCredential(it) => {
            ("DeleteCredential", credential(&it.name, it.mechanism))
        }
        R::ClientQuota(it) if it.remove => ("DeleteQuota", quota(it)),
        R::ClientQuota(it) => ("SetQuota", format!("{}={}", quota(it), it.value)),
        R::DelegationToken(it) => {
            let expires_ms = it.expiration_timestamp;
            ("SetToken", format!("{} of {} until {expires_ms}", it.token_id, it.owner))
        }
        R::RemoveDelegationToken(it) => ("DeleteToken", it.token_id.to_string()),
        _ => return None,
    };
    Some(Change { action, subject })
}

fn credential(user: &str, mechanism: i8) -> String {
    format!("User:{user} SCRAM-SHA-{}", if mechanism == 1 { 256 } else { 512 })
}

fn quota(record: &ClientQuotaRecord) -> String {
    let parts = record.entity.iter().map(|part| {
        format!("{}={}", part.entity_type, part.entity_name.as_deref().unwrap_or("<default>"))
    });
    format!("{} {}", parts.collect::<Vec<_>>().join(","), record.key)
}
