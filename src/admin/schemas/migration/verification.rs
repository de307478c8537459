//! Ends an import: reads the source again, and asks this registry what clients will ask it.

use std::collections::BTreeSet;

use ottla_schema::Format;
use ottla_schema::content::SchemaKey;
use ottla_schema::rest::{Call, Error, Method, code, escaped, members};

use super::{Imported, Place, named, read_all};
use crate::schemas::{Entry, Registry, ask_for_body, entry, path_of, subjects, unreadable};

/// How many ids are tried after each one that the source lists. Ids may skip by millions.
const PROBES_PER_GAP_MAX: usize = 10;

/// Adds a failure for each difference. Those about the `refused` versions are there already.
pub(super) async fn verify(
    from: &dyn Registry,
    to: &dyn Registry,
    refused: &BTreeSet<Place<'_>>,
    imported: &mut Imported,
) -> Result<(), Error> {
    let entries = read_all(from, &subjects(from, true).await?).await?;
    for source in entries.iter().filter(|source| !refused.contains(&Place::of(source))) {
        imported.note(compare(to, source).await, || named(source))?;
    }

    let ids = BTreeSet::from_iter(entries.iter().map(|source| source.id));
    if let Some(id) = unlisted_id(from, &ids).await? {
        imported.failures.push(format!(
            "the source has the id {id} in no subject that it lists: import with a login that may read all subjects"
        ));
    } else if entries.is_empty() {
        let line =
            "the source lists no schema: check its URL, and that its login may read all subjects";
        imported.failures.push(line.to_owned());
    }
    Ok(())
}

async fn compare(to: &dyn Registry, source: &Entry) -> Result<(), Error> {
    let own = match entry(to, &source.subject, Some(source.version)).await {
        Err(error) if error.status() == 404 => {
            return Err(differs("the source has got it during the import: repeat the import"));
        }
        own => own?,
    };
    if own.id != source.id || own.content != source.content {
        return Err(differs("it stands for another schema here"));
    }
    match (own.is_deleted, source.is_deleted) {
        (true, false) => {
            return Err(differs("it was deleted here, and stays so, although the source has it"));
        }
        (false, true) => {
            return Err(differs("the source has deleted it during the import: repeat the import"));
        }
        _ => {}
    }

    for key in [SchemaKey::Id(source.id)].into_iter().chain(source.guid.map(SchemaKey::Guid)) {
        let found = ask_for_body(to, path_of(key)).await?.content().map_err(unreadable)?;
        if found.text != source.content.text {
            return Err(differs(&format!("{key} finds another schema here")));
        }
    }

    // Clients ask for these forms, and only a schema that can be parsed has them.
    let form = match source.format {
        Format::Avro => Some("resolved"),
        Format::Protobuf => Some("serialized"),
        Format::Json => None,
    };
    if let Some(form) = form {
        to.call(&Call::get(format!("{}?format={form}", path_of(SchemaKey::Id(source.id))))).await?;
    }

    let target = format!("/subjects/{}?deleted={}", escaped(&source.subject), source.is_deleted);
    to.call(&Call::with_body(Method::Post, target, &members(&source.content).into()))
        .await
        .map(drop)
}

/// A registry lists only the subjects that its user may read, and does not say that it has more.
/// Ids are given out in sequence, so the ids of hidden subjects are in the gaps between the others.
async fn unlisted_id(from: &dyn Registry, listed: &BTreeSet<i32>) -> Result<Option<i32>, Error> {
    let mut probes = BTreeSet::new();
    for id in listed.iter().copied().chain([0]) {
        let after = (id..=i32::MAX).skip(1).take(PROBES_PER_GAP_MAX);
        probes.extend(after.take_while(|next| !listed.contains(next)));
        probes.extend(id.checked_sub(1).filter(|before| *before > 0 && !listed.contains(before)));
    }

    for id in probes {
        match from.call(&Call::get(path_of(SchemaKey::Id(id)))).await {
            Err(error) if error.status() == 404 => {}
            Err(error) if error.status() != 403 => return Err(error),
            Ok(_) | Err(_) => return Ok(Some(id)),
        }
    }
    Ok(None)
}

fn differs(why: &str) -> Error {
    Error::new(code::NOT_PERMITTED, why)
}
