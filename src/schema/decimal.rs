//! Decimals: a big-endian integer in two's complement, and a scale. In JSON they are numbers with all their digits.

/// Converting takes quadratic time, so a longer value stays bytes.
pub(crate) const BYTES_MAX: usize = 128;
/// That many bytes hold each number of these digits, and some of one more.
pub(crate) const DIGITS_MAX: usize = 307;
const LIMB_DIGITS: usize = 9;
const LIMB_BASE: u64 = 1_000_000_000;
const LIMBS_MAX: usize = (DIGITS_MAX + 1).div_ceil(LIMB_DIGITS);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Decimal {
    pub precision: u32,
    pub scale: u32,
}

/// Whether the bytes of a decimal are shown as a number.
pub(crate) fn is_number(bytes: &[u8]) -> bool {
    (1..=BYTES_MAX).contains(&bytes.len())
}

impl Decimal {
    pub fn write(self, bytes: &[u8], json: &mut Vec<u8>) {
        assert!(is_number(bytes), "other values stay bytes");
        if bytes[0] >= 0x80 {
            json.push(b'-');
        }
        let start = json.len();
        write_magnitude(bytes, json);

        let scale = self.scale as usize;
        if scale > DIGITS_MAX {
            json.extend_from_slice(format!("e-{scale}").as_bytes());
        } else if scale > 0 {
            let zeros = (scale + 1).saturating_sub(json.len() - start);
            json.resize(json.len() + zeros, b'0');
            json[start..].rotate_right(zeros);
            json.insert(json.len() - scale, b'.');
        }
    }

    /// The shortest bytes of a number. `None` if it is none, or has digits beyond the precision or the scale.
    pub fn parse(self, text: &str) -> Option<Vec<u8>> {
        let unsigned = text.strip_prefix('-').unwrap_or(text);
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let exponent = exponent.parse::<i32>().ok()?;
        let written = format!("{whole}{fraction}");
        if whole.is_empty() || !written.bytes().all(|digit| digit.is_ascii_digit()) {
            return None;
        }

        let digits = written.trim_matches('0');
        if digits.is_empty() {
            return Some(vec![0]);
        }
        let written_zeros = written.len() - written.trim_end_matches('0').len();
        let shift = i64::from(self.scale) + i64::from(exponent) - fraction.len() as i64;
        let zeros = usize::try_from(shift + written_zeros as i64).ok()?;
        if digits.len() + zeros > DIGITS_MAX.min(self.precision as usize) {
            return None;
        }

        let digits = digits.bytes().map(|digit| digit - b'0').chain(std::iter::repeat_n(0, zeros));
        Some(twos_complement(digits, if text.starts_with('-') { -1 } else { 1 }))
    }
}

/// Writes the digits of the absolute value.
fn write_magnitude(bytes: &[u8], json: &mut Vec<u8>) {
    // A negative number is inverted, and then one is added.
    let is_negative = bytes[0] >= 0x80;
    let mut limbs = [0; LIMBS_MAX];
    let mut len = 1;
    for (place, byte) in bytes.iter().enumerate() {
        let mut carry = u64::from(if is_negative { !byte } else { *byte });
        carry += u64::from(is_negative && place == bytes.len() - 1);
        for limb in &mut limbs[..len] {
            carry += *limb * 256;
            *limb = carry % LIMB_BASE;
            carry /= LIMB_BASE;
        }
        if carry > 0 {
            limbs[len] = carry;
            len += 1;
        }
    }

    let first = limbs[len - 1];
    write_digits(first, first.checked_ilog10().unwrap_or(0) as usize + 1, json);
    limbs[..len - 1].iter().rev().for_each(|limb| write_digits(*limb, LIMB_DIGITS, json));
}

/// Writes the number with leading zeros.
pub(crate) fn write_digits(mut number: u64, width: usize, json: &mut Vec<u8>) {
    let start = json.len();
    json.resize(start + width, b'0');
    for digit in json[start..].iter_mut().rev() {
        *digit += (number % 10) as u8;
        number /= 10;
    }
    assert_eq!(number, 0, "the width holds the number");
}

fn twos_complement(digits: impl Iterator<Item = u8>, sign: i32) -> Vec<u8> {
    // The number is `rest * 256^len + bytes`, with the lowest byte first, and `rest` is 0 or -1 between digits.
    let mut bytes: Vec<u8> = Vec::new();
    let mut rest = 0;
    for digit in digits {
        let mut carry = sign * i32::from(digit);
        for byte in &mut bytes {
            carry += 10 * i32::from(*byte);
            *byte = carry as u8;
            carry >>= 8;
        }

        rest = 10 * rest + carry;
        if rest != 0 && rest != -1 {
            bytes.push(rest as u8);
            rest >>= 8;
        }
    }

    if bytes.last().is_none_or(|highest| (*highest >= 0x80) != (rest < 0)) {
        bytes.push(rest as u8);
    }
    bytes.reverse();
    bytes
}
