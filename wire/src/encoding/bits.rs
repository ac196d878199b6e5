//! Bit lists, lowest bit first, as in `have_response` and `reconcile_files`.

/// Packs one bit per item into bytes.
pub fn bits(each: impl IntoIterator<Item = bool>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (at, is_set) in each.into_iter().enumerate() {
        if at % 8 == 0 {
            bytes.push(0);
        }
        bytes[at / 8] |= u8::from(is_set) << (at % 8);
    }
    bytes
}

/// Returns true if the bit at this position is set. Bits beyond the end are not set.
pub fn bit(bytes: &[u8], at: usize) -> bool {
    bytes
        .get(at / 8)
        .is_some_and(|byte| byte >> (at % 8) & 1 != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bits_round_trip() {
        for count in 0..20_usize {
            let each: Vec<bool> = (0..count).map(|at| at % 3 == 1).collect();
            let bytes = bits(each.iter().copied());
            assert_eq!(bytes.len(), count.div_ceil(8));
            assert!((0..count).map(|at| bit(&bytes, at)).eq(each));
            assert!(!bit(&bytes, 100));
        }
    }
}
