//! Reads the gauges and sums of an OpenTelemetry `MetricsData` message, in the encoding of Protocol Buffers. Pure.
//!
//! Unknown fields are skipped. Nothing is copied, and the time is proportional to the input.

use std::borrow::Cow;

use ottla_schema::protobuf::wire::{Raw, Reader};

/// More attributes of a resource or of a point are dropped.
const ATTRIBUTES_MAX: usize = 16;
const TEMPORALITY_DELTA: u64 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the metrics are not in the format of OpenTelemetry")]
pub(crate) struct Malformed;

pub(crate) type Attribute<'a> = (&'a str, Cow<'a, str>);

/// One value of a metric.
#[derive(Debug)]
pub(crate) struct Point<'a> {
    pub name: &'a str,
    /// Those of the client as a whole, such as its group.
    pub resource: &'a [Attribute<'a>],
    pub attributes: &'a [Attribute<'a>],
    pub value: f64,
    pub is_monotonic: bool,
    /// The value is the change since the last push.
    pub is_delta: bool,
}

/// Shows each point to `visit`. Returns the number of metrics of other types, such as histograms.
pub(crate) fn read(data: &[u8], visit: &mut dyn FnMut(&Point<'_>)) -> Result<usize, Malformed> {
    let mut skipped = 0;
    each_message(data, 1, &mut |resource_metrics| {
        let mut resource = Vec::new();
        each_message(resource_metrics, 1, &mut |it| read_attributes(it, 1, &mut resource))?;
        each_message(resource_metrics, 2, &mut |scope_metrics| {
            each_message(scope_metrics, 2, &mut |metric| {
                skipped += usize::from(!read_metric(metric, &resource, visit)?);
                Ok(())
            })
        })
    })?;
    Ok(skipped)
}

/// `false` if it is neither a gauge nor a sum.
fn read_metric(
    metric: &[u8],
    resource: &[Attribute<'_>],
    visit: &mut dyn FnMut(&Point<'_>),
) -> Result<bool, Malformed> {
    let (mut name, mut data) = ("", None);
    let (mut is_delta, mut is_monotonic) = (false, false);
    each_field(metric, &mut |number, field| {
        match (number, field) {
            (1, Raw::Bytes(bytes)) => name = text(bytes)?,
            (5 | 7, Raw::Bytes(gauge_or_sum)) => data = Some(gauge_or_sum),
            _ => {}
        }
        Ok(())
    })?;
    let Some(data) = data else { return Ok(false) };
    each_field(data, &mut |number, field| {
        match (number, field) {
            (2, Raw::Varint(temporality)) => is_delta = temporality == TEMPORALITY_DELTA,
            (3, Raw::Varint(flag)) => is_monotonic = flag != 0,
            _ => {}
        }
        Ok(())
    })?;
    each_message(data, 1, &mut |point| {
        let (mut attributes, mut value) = (Vec::new(), 0.0);
        read_attributes(point, 7, &mut attributes)?;
        each_field(point, &mut |number, field| {
            match (number, field) {
                (4, Raw::Fixed64(bits)) => value = f64::from_bits(bits),
                (6, Raw::Fixed64(bits)) => value = bits as i64 as f64,
                _ => {}
            }
            Ok(())
        })?;
        visit(&Point { name, resource, attributes: &attributes, value, is_monotonic, is_delta });
        Ok(())
    })?;
    Ok(true)
}

/// Reads the pairs in the fields of `message` that have this number. Lists and maps as values are dropped.
fn read_attributes<'a>(
    message: &'a [u8],
    number: u32,
    attributes: &mut Vec<Attribute<'a>>,
) -> Result<(), Malformed> {
    each_message(message, number, &mut |pair| {
        let (mut key, mut value) = ("", None);
        each_message(pair, 1, &mut |bytes| text(bytes).map(|text| key = text))?;
        each_message(pair, 2, &mut |any| {
            each_field(any, &mut |number, field| {
                value = match (number, field) {
                    (1, Raw::Bytes(bytes)) => Some(text(bytes)?.into()),
                    (2, Raw::Varint(flag)) => Some((flag != 0).to_string().into()),
                    (3, Raw::Varint(bits)) => Some((bits as i64).to_string().into()),
                    (4, Raw::Fixed64(bits)) => Some(f64::from_bits(bits).to_string().into()),
                    _ => None,
                };
                Ok(())
            })
        })?;
        if attributes.len() < ATTRIBUTES_MAX {
            attributes.extend(value.map(|value| (key, value)));
        }
        Ok(())
    })
}

fn text(bytes: &[u8]) -> Result<&str, Malformed> {
    std::str::from_utf8(bytes).map_err(|_| Malformed)
}

/// Visits the fields with this number, which have a length.
fn each_message<'a>(
    message: &'a [u8],
    wanted: u32,
    visit: &mut dyn FnMut(&'a [u8]) -> Result<(), Malformed>,
) -> Result<(), Malformed> {
    each_field(message, &mut |number, field| match field {
        Raw::Bytes(bytes) if number == wanted => visit(bytes),
        _ => Ok(()),
    })
}

fn each_field<'a>(
    message: &'a [u8],
    visit: &mut dyn FnMut(u32, Raw<'a>) -> Result<(), Malformed>,
) -> Result<(), Malformed> {
    let mut reader = Reader::new(message);
    while let Some(item) = reader.item().map_err(|_| Malformed)? {
        visit(item.number, item.raw)?;
    }
    Ok(())
}

#[cfg(test)]
pub mod tests {
    use proptest::prelude::any;
    use proptest::{prop_assert, proptest};

    use super::*;

    fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
        let len = [bytes.len() as u8 | 0x80, (bytes.len() >> 7) as u8];
        [&[number << 3 | 2][..], &len, bytes].concat()
    }

    /// A message with one monotonic sum, whose value is a delta. Such messages can be concatenated.
    pub(in crate::clients::telemetry) fn sum(
        name: &str,
        pair: (&str, &str),
        value: i64,
    ) -> Vec<u8> {
        let pair = [field(1, pair.0.as_bytes()), field(2, &field(1, pair.1.as_bytes()))].concat();
        let point = [&field(7, &pair)[..], &[6 << 3 | 1], &value.to_le_bytes()].concat();
        let sum = [&field(1, &point)[..], &[2 << 3, 1, 3 << 3, 1]].concat();
        field(1, &field(2, &field(2, &[field(7, &sum), field(1, name.as_bytes())].concat())))
    }

    #[test]
    fn a_sum_is_read_whatever_the_order_of_its_fields_and_no_part_of_it_is() {
        let (data, mut seen) = (sum("a.b", ("k", "v"), -3), Vec::new());
        let mut note = |it: &Point<'_>| {
            seen.push(format!("{} {:?} {} {}", it.name, it.attributes, it.value, it.is_delta));
        };
        assert_eq!(read(&data, &mut note), Ok(0));
        for len in 1..data.len() {
            assert_eq!(read(&data[..len], &mut note), Err(Malformed), "{len}");
        }
        assert_eq!(seen, [r#"a.b [("k", "v")] -3 true"#]);
    }

    proptest! {
        #[test]
        fn changed_bytes_give_no_more_points_than_fit(changes in any::<[(usize, u8); 3]>()) {
            let (mut data, mut points) = (sum("a.b", ("k", "v"), 1).repeat(2), 0);
            let len = data.len();
            for (at, byte) in changes {
                data[at % len] = byte;
            }
            let _ = read(&data, &mut |_| points += 1);
            prop_assert!(points <= len / 2);
        }
    }
}
