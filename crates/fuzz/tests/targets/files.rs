//! Both sides of a file transfer, and outlines.

use content::{
    Download, Expected, Outline, OutlineHasher, Put, PutAction, PutContent, outline_size,
    verify_receipt,
};
use fuzz::plan::{field, set_field};
use fuzz::{Plan, memory, sample};
use wire::limit::{BLOCK_SIZE, MIB};
use wire::{FileClass, FileId, Instant, PeerId, ToClient};

use crate::{assert_valid, for_each_plan};

#[test]
fn a_download_survives_any_message() {
    let samples = sample::frames();
    let file = sample::stored_file(b"input");

    for_each_plan!(15_000, |plan: &mut Plan<'_>| {
        let length = if plan.one_in(2) {
            file.length
        } else {
            plan.number().min(1 << 34)
        };
        let mut download = if plan.one_in(2) {
            Download::of_piece(sample::WORKER, 1, file.file, (plan.number(), length))
        } else {
            Download::of_file(sample::WORKER, 1, file.hash, length)
        };
        let mut now = Instant(1);
        let mut asked = Vec::new();
        download.set_replicas(&[(PeerId(1), "one".into()), (PeerId(2), "two".into())], now);

        while !plan.is_over() && !download.is_complete() {
            while download.next_block(now).is_some() {}
            download.tick(now);
            if download.check().is_err() {
                return;
            }

            for (to, frame) in download.take_requests() {
                assert_valid(&frame);
                let of = |name| field(&frame, name).unwrap_or(0);
                assert!(of("length") <= BLOCK_SIZE as u64);
                asked.push((to, of("request"), of("offset"), of("length")));
            }

            now.0 += plan.number().min(3_000_000);
            let mut frame = plan.frame(&samples);
            let mut payload = 0;
            let mut from = PeerId(1);
            if !asked.is_empty() {
                let (to, request, offset, length) = *plan.pick(&asked);
                set_field(&mut frame, "request", request);
                set_field(&mut frame, "offset", offset);
                from = to;
                payload = if plan.one_in(2) {
                    length
                } else {
                    plan.number().min(1_000)
                };
            }
            download.receive(
                from,
                vec![frame.into(), vec![0; payload as usize].into()],
                now,
            );
        }
    });
}

#[test]
fn a_put_survives_any_message() {
    let samples = sample::frames();
    let file = sample::stored_file(b"input");

    for_each_plan!(30_000, |plan: &mut Plan<'_>| {
        let length = if plan.one_in(2) {
            file.length
        } else {
            plan.number().min(1 << 50)
        };
        let content = PutContent {
            hash: file.hash,
            length,
            class: FileClass::Input,
            is_checked: plan.one_in(2),
            is_replica: plan.one_in(2),
        };
        let mut put = Put::new(sample::CLIENT, 6, content);
        let mut now = Instant(1);

        while !plan.is_over() && put.receipts().is_none() {
            for action in memory::bounded(4 * MIB, || put.actions(now)) {
                match action {
                    PutAction::Send { frame } => assert_valid(&frame),
                    PutAction::SendBlock {
                        frame,
                        offset,
                        length: size,
                    } => {
                        assert_valid(&frame);
                        assert!(
                            size <= BLOCK_SIZE && offset + size as u64 <= length,
                            "{offset} {size} {length}"
                        );
                    }
                }
            }

            now.0 += plan.number().min(3_000_000);
            let mut frame = plan.frame(&samples);
            if !plan.one_in(4) {
                set_field(&mut frame, "upload", 6);
            }
            let Ok(message) = ToClient::decode(&frame) else {
                continue;
            };
            if put.receive(&message, now).is_err() {
                return;
            }
            assert!(
                put.held() <= length,
                "{} of {length} bytes are acknowledged",
                put.held()
            );
        }
    });
}

#[test]
fn an_outline_of_another_file_is_refused() {
    let content: Vec<u8> = (0..3 * MIB + 7).map(|at| (at / 3) as u8).collect();
    let mut hasher = OutlineHasher::default();
    hasher.update(&content);
    let hash = hasher.hash();
    let length = content.len() as u64;
    let samples = [hasher.finish().encode()];
    assert_eq!(samples[0].len() as u64, outline_size(length));
    for_each_plan!(30_000, |plan: &mut Plan<'_>| {
        let mut bytes = samples[0].clone();
        plan.damage(&mut bytes, &samples);
        let claimed = if plan.one_in(2) {
            length
        } else {
            plan.number()
        };
        let read = Outline::decode(&bytes, claimed, Expected::Id(FileId::of(hash)));
        // A file of one block has an empty outline, and is identified by that block.
        let Some(outline) = read.ok().filter(|_| claimed > BLOCK_SIZE as u64) else {
            return;
        };
        assert_eq!(
            (&outline.encode(), outline.root()),
            (&samples[0], Some(hash))
        );
        assert!(outline.holds(1, &content[MIB..2 * MIB]) && !outline.holds(1, &content[..MIB]));
    });
}

#[test]
fn a_receipt_is_valid_only_for_its_file() {
    let file = sample::stored_file(b"input");
    let mac = file.receipts[0].mac;
    for_each_plan!(100_000, |plan: &mut Plan<'_>| {
        let mut bytes = [&file.hash.0[..], &file.length.to_le_bytes(), &mac].concat();
        let before = bytes.clone();
        plan.damage(&mut bytes, std::slice::from_ref(&before));
        let Some((hash, rest)) = bytes.split_first_chunk::<32>() else {
            return;
        };
        let Some((length, rest)) = rest.split_first_chunk::<8>() else {
            return;
        };
        let Ok(claimed) = <&[u8; 32]>::try_from(rest) else {
            return;
        };
        let hash = wire::Hash(*hash);
        let length = u64::from_le_bytes(*length);
        let is_valid = verify_receipt(
            &sample::RECEIPT_KEY,
            sample::STORAGE,
            file.file,
            hash,
            length,
            claimed,
        );
        assert_eq!(is_valid, bytes == before);
    });
}
