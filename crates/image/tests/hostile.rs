//! Hostile archives: each is refused, or unpacked without touching anything outside its directory.

use std::fs;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, PermissionsExt};

use crate::support::{LIMITS, Layer, Site, config, image_of, saved};
use flate2::Compression;
use flate2::write::GzEncoder;
use image::{ImageError, UnpackLimits};
use tar::EntryType;

#[test]
fn a_name_outside_the_image_is_refused() {
    for name in ["../outside", "a/../../outside", "..", "/../outside"] {
        let refusal = Site::new().refusal(&image_of(vec![Layer::default().file(name, "harm")]));
        assert!(
            refusal.contains(name) && refusal.contains("outside the image"),
            "{refusal}"
        );
    }
}

#[test]
fn an_absolute_name_is_relative_to_the_root_of_the_image() {
    let site = Site::new();
    site.unpack(&image_of(vec![
        Layer::default().file("/etc/passwd", "inside"),
    ]))
    .expect("it unpacks");
    assert_eq!(site.read("etc/passwd"), "inside");
}

#[test]
fn nothing_is_written_through_a_symlink_to_the_outside() {
    let outside = tempfile::tempdir().expect("a directory");
    let target = outside.path().to_str().expect("text");
    for target in [target, "../..", "../../../../../../../../tmp"] {
        let site = Site::new();
        let link = Layer::default()
            .symlink("out", target)
            .file("out/harm", "harm");
        site.unpack(&image_of(vec![link])).expect("it unpacks");
        // The symlink is kept unchanged, but the file is written to its target within the root.
        assert_eq!(
            fs::read_link(site.path("out")).expect("a link").to_str(),
            Some(target)
        );
        let inside = site
            .path(
                target
                    .trim_start_matches("../")
                    .trim_start_matches(['/', '.']),
            )
            .join("harm");
        assert_eq!(fs::read_to_string(&inside).expect("it is inside"), "harm");
    }
    assert_eq!(fs::read_dir(outside.path()).expect("it reads").count(), 0);
}

#[test]
fn nothing_is_written_through_a_symlink_of_a_lower_layer() {
    let outside = tempfile::tempdir().expect("a directory");
    let target = outside.path().join("file");
    let target = target.to_str().expect("text");
    let site = Site::new();
    let layers = vec![
        Layer::default().symlink("a", target),
        Layer::default().file("a", "harm"),
    ];
    site.unpack(&image_of(layers)).expect("it unpacks");
    assert!(
        fs::symlink_metadata(site.path("a"))
            .expect("it is there")
            .is_file()
    );
    assert_eq!(fs::read_dir(outside.path()).expect("it reads").count(), 0);
}

#[test]
fn a_loop_of_symlinks_is_refused() {
    let layer = Layer::default()
        .symlink("a", "b")
        .symlink("b", "a")
        .file("a/x", "");
    assert!(
        Site::new()
            .refusal(&image_of(vec![layer]))
            .contains("symlink loop")
    );
}

#[test]
fn a_hard_link_to_a_file_outside_the_image_is_refused() {
    let refusal = Site::new().refusal(&image_of(vec![
        Layer::default().hard_link("a", "../outside"),
    ]));
    assert!(refusal.contains("outside the image"), "{refusal}");
    let refusal = Site::new().refusal(&image_of(vec![
        Layer::default().hard_link("shadow", "/etc/shadow"),
    ]));
    assert!(
        refusal.contains("'shadow'") && refusal.contains("/etc/shadow"),
        "{refusal}"
    );
    // Through a symbolic link to the outside.
    let layer = Layer::default()
        .symlink("out", "/")
        .hard_link("a", "out/etc/shadow");
    assert!(
        Site::new()
            .refusal(&image_of(vec![layer]))
            .contains("out/etc/shadow")
    );
}

#[test]
fn devices_and_setuid_bits_are_dropped() {
    let site = Site::new();
    let layer = Layer::default()
        .add(EntryType::Block, "disk", 0o666, "", b"")
        .add(EntryType::Char, "null", 0o666, "", b"")
        .add(EntryType::Fifo, "pipe", 0o666, "", b"")
        .add(EntryType::Regular, "su", 0o6755, "", b"x")
        .add(EntryType::Directory, "tmp", 0o7777, "", b"");
    site.unpack(&image_of(vec![layer])).expect("it unpacks");
    assert_eq!(site.names(), ["su", "tmp/"]);
    let mode = |name: &str| {
        fs::metadata(site.path(name))
            .expect("it is there")
            .permissions()
            .mode()
            & 0o7777
    };
    assert_eq!((mode("su"), mode("tmp")), (0o755, 0o1777));
}

#[test]
fn a_whiteout_removes_only_files_of_the_image() {
    for name in [".wh...", "a/.wh...", ".wh..", ".wh."] {
        let refusal = Site::new().refusal(&image_of(vec![Layer::default().file(name, "")]));
        assert!(refusal.contains("whiteout"), "{refusal}");
    }
    let site = Site::new();
    let layers = vec![
        Layer::default().symlink("out", "../.."),
        Layer::default().file("out/.wh.outside", ""),
    ];
    site.unpack(&image_of(layers)).expect("it unpacks");
}

#[test]
fn an_archive_that_expands_beyond_the_limit_is_refused() {
    let layer = Layer::default()
        .add(EntryType::Regular, "zeros", 0o644, "", &vec![0; 8 << 20])
        .end();
    let mut packed = GzEncoder::new(Vec::new(), Compression::best());
    packed.write_all(&layer).expect("it packs");
    let packed = packed.finish().expect("it packs");
    assert!(packed.len() < 64 << 10);
    let archive = saved(&config(&[layer], "{}"), std::slice::from_ref(&packed));

    let site = Site::new();
    let refused = site
        .unpack_within(
            &archive,
            UnpackLimits {
                bytes_max: 1 << 20,
                ..LIMITS
            },
        )
        .expect_err("it is refused");
    assert!(matches!(refused, ImageError::TooLarge { .. }), "{refused}");
    assert!(refused.to_string().contains("1048576 bytes"), "{refused}");

    // The limit also applies if the archive as a whole is compressed.
    let refused = Site::new()
        .unpack_within(
            &packed,
            UnpackLimits {
                bytes_max: 1 << 20,
                ..LIMITS
            },
        )
        .expect_err("it is refused");
    assert!(matches!(refused, ImageError::TooLarge { .. }), "{refused}");
}

#[test]
fn too_many_files_are_refused() {
    let layer = (0..200).fold(Layer::default(), |layer, number| {
        layer.file(&number.to_string(), "")
    });
    let limits = UnpackLimits {
        entries_max: 100,
        ..LIMITS
    };
    let refused = Site::new()
        .unpack_within(&image_of(vec![layer]), limits)
        .expect_err("it is refused");
    assert!(
        refused.to_string().contains("more than 100 files"),
        "{refused}"
    );
}

#[test]
fn directories_without_an_entry_of_their_own_count_as_files() {
    let name = |number: u32| format!("{number}/{}", vec!["d"; 40].join("/"));
    let layer = (0..10).fold(Layer::default(), |layer, number| {
        layer.file(&name(number), "")
    });
    let limits = UnpackLimits {
        entries_max: 100,
        ..LIMITS
    };
    let refused = Site::new()
        .unpack_within(&image_of(vec![layer]), limits)
        .expect_err("it is refused");
    assert!(
        refused.to_string().contains("more than 100 files"),
        "{refused}"
    );
}

#[test]
fn a_small_file_counts_as_a_block_of_the_disk() {
    let layer = (0..200).fold(Layer::default(), |layer, number| {
        layer.file(&number.to_string(), "x")
    });
    let limits = UnpackLimits {
        bytes_max: 1 << 20,
        ..LIMITS
    };
    let refused = Site::new()
        .unpack_within(&image_of(vec![layer]), limits)
        .expect_err("it is refused");
    assert!(refused.to_string().contains("1048576 bytes"), "{refused}");
}

/// Adds a symbolic link whose target is too long for a header.
fn long_link(layer: Layer, name: &str, target: &str) -> Layer {
    layer
        .add(
            EntryType::GNULongLink,
            "././@LongLink",
            0o644,
            "",
            target.as_bytes(),
        )
        .symlink(name, "cut")
}

#[test]
fn symlinks_with_too_many_components_are_refused() {
    let layer = (0..3).fold(Layer::default().directory("d"), |layer, number| {
        long_link(
            layer,
            &format!("l{number}"),
            &format!("{}l{}", "d/../".repeat(800), number + 1),
        )
    });
    let refusal = Site::new().refusal(&image_of(vec![layer.file("l0/x", "")]));
    assert!(refusal.contains("more than 4096 components"), "{refusal}");
}

#[test]
fn a_path_that_no_machine_can_write_makes_the_image_invalid() {
    let path = vec!["d".repeat(250); 10].join("/");
    let deep = format!("link/{path}");
    let layer = long_link(Layer::default(), "link", &path)
        .add(
            EntryType::GNULongName,
            "././@LongLink",
            0o644,
            "",
            deep.as_bytes(),
        )
        .directory("cut");
    let refusal = Site::new().refusal(&image_of(vec![layer]));
    assert!(refusal.contains("name too long"), "{refusal}");
}

#[test]
fn a_long_name_is_not_read_to_its_end() {
    let layer = Layer::default().add(
        EntryType::GNULongName,
        "././@LongLink",
        0o644,
        "",
        &vec![b'x'; 1 << 20],
    );
    let refusal = Site::new().refusal(&image_of(vec![layer.file("cut", "")]));
    assert!(
        refusal.contains("the headers of an entry are too long"),
        "{refusal}"
    );
}

#[test]
fn directories_that_are_too_deep_are_refused() {
    // Each symlink points 20 directories deeper, so that no single path is long.
    let mut layer = Layer::default();
    for number in 0..40 {
        let below = format!("l{number}/{}", vec!["d"; 20].join("/"));
        layer = layer
            .directory(&below)
            .symlink(&format!("l{}", number + 1), &below);
    }
    let refusal = Site::new().refusal(&image_of(vec![layer]));
    assert!(refusal.contains("deep"), "{refusal}");
}

#[test]
fn a_layer_with_the_wrong_hash_is_refused() {
    let expected = Layer::default().file("a", "expected").end();
    let other = Layer::default().file("a", "other").end();
    let refusal = Site::new().refusal(&saved(&config(&[expected], "{}"), &[other]));
    assert!(
        refusal.contains("layer 1") && refusal.contains("sha256:"),
        "{refusal}"
    );
}

#[test]
fn a_file_that_is_not_an_image_archive_is_refused_with_the_reason() {
    let refusals = [
        (vec![0; 1024], "docker save"),
        (Layer::default().file("etc/passwd", "").end(), "docker save"),
        (
            b"\x1f\x8b\x08\0compressed as a whole".to_vec(),
            "the archive: ",
        ),
        (vec![b'x'; 2000], "tar"),
        (
            Layer::default().file("manifest.json", "[").end(),
            "manifest.json",
        ),
        (
            Layer::default().file("manifest.json", "[]").end(),
            "manifest.json",
        ),
        (
            Layer::default()
                .file("manifest.json", r#"[{"Config":"c","Layers":["l"]}]"#)
                .end(),
            "'c'",
        ),
    ];
    for (archive, word) in refusals {
        let refusal = Site::new().refusal(&archive);
        assert!(refusal.contains(word), "{word}: {refusal}");
    }

    // A truncated archive is refused, wherever it was cut.
    let whole = image_of(vec![
        Layer::default()
            .file("a", "text")
            .directory("d")
            .file("d/b", "text"),
    ]);
    for cut in (0..whole.len() - 1024).step_by(256) {
        assert!(Site::new().unpack(&whole[..cut]).is_err(), "{cut}");
    }
}

#[test]
fn the_owner_of_a_file_is_kept_by_number() {
    xtask::needs!(Root);
    let site = Site::new();
    let mut layer = Layer::default().file("a", "");
    layer.0[108..116].copy_from_slice(b"0001750\0");
    let sum: u32 = layer.0[..148]
        .iter()
        .chain(&layer.0[156..512])
        .map(|byte| u32::from(*byte))
        .sum::<u32>()
        + 8 * 32;
    layer.0[148..156].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());

    site.unpack(&image_of(vec![layer])).expect("it unpacks");
    assert_eq!(
        fs::metadata(site.path("a")).expect("it is there").uid(),
        1000
    );
}
