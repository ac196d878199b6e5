//! Valid images, as the usual tools create them.

use std::fs;
use std::io::{Read, Seek, Write};
use std::os::unix::fs::MetadataExt;

use crate::support::{Layer, Site, config, digest, image_of, image_with};
use flate2::Compression;
use flate2::write::GzEncoder;
use tar::EntryType;

#[test]
fn later_layers_replace_and_remove_files_of_earlier_ones() {
    let site = Site::new();
    let first = Layer::default()
        .directory("./")
        .directory("./etc/")
        .file("./etc/a", "old")
        .file("./etc/b", "kept")
        .directory("./gone")
        .file("./gone/x", "")
        .directory("./opaque")
        .file("./opaque/old", "")
        .directory("./opaque/sub")
        .file("./opaque/sub/old", "")
        .symlink("./lib", "usr/lib");
    let second = Layer::default()
        .file("etc/a", "new")
        .file(".wh.gone", "")
        .file("opaque/new", "")
        .directory("opaque/sub")
        .file("opaque/.wh..wh..opq", "")
        .file("opaque/sub/new", "")
        .file("lib/libc.so", "through the link")
        .hard_link("etc/c", "etc/b");

    site.unpack(&image_of(vec![first, second]))
        .expect("it unpacks");
    let names = [
        "etc/",
        "etc/a",
        "etc/b",
        "etc/c",
        "lib",
        "opaque/",
        "opaque/new",
        "opaque/sub/",
        "opaque/sub/new",
        "usr/",
        "usr/lib/",
        "usr/lib/libc.so",
    ];
    assert_eq!(site.names(), names);
    assert_eq!(
        (site.read("etc/a"), site.read("etc/c")),
        ("new".to_owned(), "kept".to_owned())
    );

    let inode = |name: &str| fs::metadata(site.path(name)).expect("it is there").ino();
    assert_eq!(inode("etc/b"), inode("etc/c"));
    assert_eq!(
        fs::metadata(site.path("etc/a"))
            .expect("it is there")
            .mtime(),
        1_000_000_000
    );
}

#[test]
fn a_later_entry_may_have_another_type() {
    let site = Site::new();
    let first = Layer::default()
        .directory("a")
        .file("a/x", "")
        .symlink("b", "a");
    let second = Layer::default()
        .file("a", "now a file")
        .directory("b")
        .file("b/y", "");
    site.unpack(&image_of(vec![first, second]))
        .expect("it unpacks");
    assert_eq!(site.names(), ["a", "b/", "b/y"]);
}

#[test]
fn the_configuration_defines_how_to_start_programs() {
    let site = Site::new();
    let passwd = "root:x:0:0::/root:/bin/sh\nweb:x:33:34::/var/www:/bin/sh\n";
    let layer = Layer::default()
        .file("etc/passwd", passwd)
        .file("etc/group", "web:x:34:\nmore:x:50:a,web\nno:x:51:b\n");
    let settings = r#"{"Entrypoint":["/bin/run","-v"],"Cmd":["a b"],"Env":["PATH=/bin","A=1"],"WorkingDir":"/srv",
        "User":"web"}"#;
    let image = site
        .unpack(&image_with(settings, &layer))
        .expect("it unpacks");
    assert_eq!(
        (image.entrypoint, image.command),
        (vec!["/bin/run".into(), "-v".into()], vec!["a b".to_owned()])
    );
    assert_eq!(
        (image.environment.len(), image.working_directory.as_str()),
        (2, "/srv")
    );
    let user = image.user;
    assert_eq!(
        (user.uid, user.gid, user.groups, user.home.as_str()),
        (33, 34, vec![50], "/var/www")
    );

    for (user, expected) in [
        ("", (0, 0)),
        ("7", (7, 0)),
        ("33", (33, 34)),
        ("7:8", (7, 8)),
        ("root:more", (0, 50)),
    ] {
        let settings = format!(r#"{{"Cmd":null,"User":"{user}"}}"#);
        let image = Site::new()
            .unpack(&image_with(&settings, &layer))
            .expect("it unpacks");
        assert_eq!((image.user.uid, image.user.gid), expected, "{user}");
    }
    let refusal = Site::new().refusal(&image_with(r#"{"User":"nobody"}"#, &layer));
    assert!(refusal.contains("'nobody'"), "{refusal}");
}

#[test]
fn users_are_not_read_through_a_symlink_to_the_outside() {
    let layer = Layer::default().symlink("etc/passwd", "/../../../../../../etc/passwd");
    let refusal = Site::new().refusal(&image_with(r#"{"User":"daemon"}"#, &layer));
    assert!(refusal.contains("'daemon'"), "{refusal}");
}

/// An OCI layout, as `skopeo copy … oci-archive:` and newer versions of `docker save` write it.
fn oci(layer: &[u8], config: &str, platform: &str) -> Vec<u8> {
    let blob = |bytes: &[u8]| format!("blobs/sha256/{}", &digest(bytes)["sha256:".len()..]);
    let manifest = format!(
        r#"{{"schemaVersion":2,"config":{{"digest":"{}"}},"layers":[{{"digest":"{}"}}]}}"#,
        digest(config.as_bytes()),
        digest(layer)
    );
    let index = format!(
        r#"{{"manifests":[{{"digest":"sha256:00","platform":{{"os":"unknown","architecture":"unknown"}}}},
            {{"digest":"{}"{platform}}}]}}"#,
        digest(manifest.as_bytes())
    );
    // An image for several platforms has a nested index.
    let outer = format!(
        r#"{{"manifests":[{{"mediaType":"application/vnd.oci.image.index.v1+json","digest":"{}"}}]}}"#,
        digest(index.as_bytes())
    );
    Layer::default()
        .file("oci-layout", r#"{"imageLayoutVersion":"1.0.0"}"#)
        .add(EntryType::Regular, &blob(layer), 0o644, "", layer)
        .file(&blob(config.as_bytes()), config)
        .file(&blob(manifest.as_bytes()), &manifest)
        .file(&blob(index.as_bytes()), &index)
        .file("index.json", &outer)
        .end()
}

#[test]
fn layers_of_an_oci_layout_may_be_compressed() {
    let layer = Layer::default().file("a", &"text ".repeat(10_000)).end();
    let config = config(std::slice::from_ref(&layer), "{}");
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    gzip.write_all(&layer).expect("it packs");
    let zstd = zstd::encode_all(&layer[..], 1).expect("it packs");
    // Several frames and a skippable one, as in seekable layers.
    let (head, tail) = layer.split_at(1_000);
    let pack = |bytes| zstd::encode_all(bytes, 1).expect("it packs");
    let frames = [
        pack(head),
        b"\x50\x2a\x4d\x18\x03\0\0\0abc".to_vec(),
        pack(tail),
    ]
    .concat();
    for packed in [layer, gzip.finish().expect("it packs"), zstd, frames] {
        let site = Site::new();
        site.unpack(&oci(&packed, &config, "")).expect("it unpacks");
        assert_eq!(site.read("a").len(), 50_000);
    }
}

#[test]
fn a_whole_archive_may_be_compressed() {
    let archive = image_of(vec![Layer::default().file("a", "text")]);
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    gzip.write_all(&archive).expect("it packs");
    let zstd = zstd::encode_all(&archive[..], 1).expect("it packs");
    for packed in [gzip.finish().expect("it packs"), zstd] {
        let site = Site::new();
        site.unpack(&packed).expect("it unpacks");
        assert_eq!(site.read("a"), "text");
    }
}

#[test]
fn an_image_for_another_processor_is_refused() {
    let layer = Layer::default().file("a", "").end();
    let config = config(std::slice::from_ref(&layer), "{}");
    let platform = r#","platform":{"os":"linux","architecture":"s390x"}"#;
    let refusal = Site::new().refusal(&oci(&layer, &config, platform));
    assert!(refusal.contains("s390x"), "{refusal}");
    let config = config.replace(r#""os":"linux""#, r#""os":"linux","architecture":"s390x""#);
    let refusal = Site::new().refusal(&oci(&layer, &config, ""));
    assert!(refusal.contains("s390x"), "{refusal}");
}

#[test]
fn a_repeated_layer_may_be_a_link() {
    let layer = Layer::default().file("a", "text").end();
    let config = config(&[layer.clone(), layer.clone()], "{}");
    let archive = Layer::default()
        .add(EntryType::Regular, "one/layer.tar", 0o644, "", &layer)
        .symlink("two/layer.tar", "../one/layer.tar")
        .file("c.json", &config)
        .file(
            "manifest.json",
            r#"[{"Config":"c.json","Layers":["one/layer.tar","two/layer.tar"]}]"#,
        )
        .end();
    let site = Site::new();
    site.unpack(&archive).expect("it unpacks");
    assert_eq!(site.read("a"), "text");
}

#[test]
fn long_names_are_not_truncated() {
    let name = ["long"; 60].join("/");
    let pax = format!("path={name}/pax\n");
    let pax = format!("{} {pax}", pax.len() + 4);
    let layer = Layer::default()
        .add(
            EntryType::GNULongName,
            "././@LongLink",
            0o644,
            "",
            format!("{name}/gnu\0").as_bytes(),
        )
        .file("cut", "by GNU")
        .add(
            EntryType::XHeader,
            "PaxHeaders/x",
            0o644,
            "",
            pax.as_bytes(),
        )
        .file("cut", "by PAX");

    let site = Site::new();
    site.unpack(&image_of(vec![layer])).expect("it unpacks");
    assert_eq!(
        (
            site.read(&format!("{name}/gnu")),
            site.read(&format!("{name}/pax"))
        ),
        ("by GNU".into(), "by PAX".into())
    );
}

#[test]
fn layers_from_a_registry_are_packed_as_an_image() {
    let site = Site::new();
    let layers = [
        Layer::default().file("a", "below").end(),
        Layer::default().file("a", "above").end(),
    ];
    let mut packed: Vec<fs::File> = Vec::new();
    for layer in &layers {
        let mut compressed = GzEncoder::new(Vec::new(), Compression::fast());
        compressed.write_all(layer).expect("compressed");
        let mut file = tempfile::tempfile().expect("made");
        file.write_all(&compressed.finish().expect("compressed"))
            .expect("written");
        file.rewind().expect("it has a beginning");
        packed.push(file);
    }

    let mut archive = tempfile::tempfile().expect("made");
    image::pack(
        "acme/hello:1",
        &config(&layers, r#"{"Cmd":["x"]}"#),
        &mut packed,
        &mut archive,
    )
    .expect("packed");

    let mut bytes = Vec::new();
    archive
        .rewind()
        .and_then(|()| archive.read_to_end(&mut bytes))
        .expect("read");
    assert_eq!(site.unpack(&bytes).expect("it unpacks").command, ["x"]);
    assert_eq!(site.read("a"), "above");
}
