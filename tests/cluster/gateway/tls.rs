//! A gateway that serves other machines.

use std::process::Command;

use serde_json::Value;

use crate::support::{Dev, Http, Process, curl, free_port, until};

#[test]
#[ignore = "ci"]
fn other_machines_are_served_over_tls_and_an_interrupted_upload_resumes() {
    as_root!(Program("curl"), Program("openssl"));
    let dev = Dev::with_gateway(1);
    let token = Http::of(&dev).token;
    let port = free_port();
    let settings = format!(
        "cluster = '.'\nupload_dir = 'uploads'\nlisten = '0.0.0.0:{port}'\nnames = ['zg.example']\n"
    );
    let write = |text: &str| std::fs::write(dev.cluster.join("tls.toml"), text).expect("written");
    let start = || Process::start("zg-gateway", &dev.cluster, "tls.toml", &[]);
    write(&settings);
    let refused = start().last_words(&dev.cluster, "tls.toml");
    assert!(refused.contains("requires TLS"), "{refused}");

    let (certificate, key) = (dev.cluster.join("tls.pem"), dev.cluster.join("tls.key"));
    let [certificate, key] = [&certificate, &key].map(|path| path.to_str().expect("text"));
    make_certificate(certificate, key);

    write(&format!(
        "{settings}certificate = 'tls.pem'\nkey = 'tls.key'\n"
    ));
    let gateway = start();
    let (bearer, way) = (
        format!("Authorization: Bearer {token}"),
        format!("zg.example:{port}:127.0.0.1"),
    );
    let ask = |path: &str, more: &[&str]| {
        let url = format!("https://zg.example:{port}{path}");
        curl(
            &[
                &[
                    "--cacert",
                    certificate,
                    "--resolve",
                    &way,
                    "-H",
                    &bearer,
                    &url,
                ],
                more,
            ]
            .concat(),
        )
    };

    let is_ready = || ask("/readyz", &[]).filter(|(status, _)| *status == 200);
    until("the gateway is ready", is_ready);
    assert_eq!(
        ask("/api/v1/jobs", &[]).map(|(status, _)| status),
        Some(200)
    );
    assert_eq!(
        curl(&[
            "--resolve",
            &way,
            &format!("https://zg.example:{port}/readyz")
        ]),
        None,
        "curl does not trust the certificate"
    );
    assert_eq!(
        curl(&[
            "--resolve",
            &way,
            &format!("http://zg.example:{port}/readyz")
        ]),
        None,
        "only TLS is served"
    );

    let whole: Vec<u8> = (0..3_000_000_u32).flat_map(|at| at.to_le_bytes()).collect();
    let local = dev.write("whole", &whole);
    let local = local.to_str().expect("text");
    let (named, all) = (
        "Idempotency-Key: my upload",
        format!("Content-Range: bytes */{}", whole.len()),
    );
    let received = |(status, body): (u16, String)| {
        assert_eq!(status, 202, "{body}");
        serde_json::from_str::<Value>(&body).expect("JSON")["received"]
            .as_u64()
            .expect("a number")
    };
    let asked = || ask("/api/v1/files", &["-X", "POST", "-H", named, "-H", &all]);
    assert_eq!(asked().map(received), Some(0));

    // The sender is cut off in the middle.
    let sent = ask(
        "/api/v1/files",
        &[
            "-X",
            "POST",
            "-H",
            named,
            "-T",
            local,
            "--limit-rate",
            "4M",
            "--max-time",
            "2",
        ],
    );
    assert_eq!(sent, None);

    drop(gateway);
    let _gateway = start();
    until("the gateway is ready", is_ready);
    let here = asked().map(received).expect("it answers");
    assert!(0 < here && here < whole.len() as u64, "{here}");
    let (status, stored) = ask(
        "/api/v1/files",
        &[
            "-X",
            "POST",
            "-H",
            named,
            "-C",
            &here.to_string(),
            "-T",
            local,
        ],
    )
    .expect("it answers");
    assert_eq!(status, 201, "{stored}");
    let file = serde_json::from_str::<Value>(&stored).expect("JSON")["id"]
        .as_str()
        .expect("a uuid")
        .to_owned();
    assert!(
        dev.zg(&["file", "cat", &file]).stdout == whole,
        "the stored file equals the original"
    );

    // A file that is stored already does not have to be sent.
    let path = format!("/api/v1/files/{file}");
    assert_eq!(
        ask(&path, &["-X", "PUT", "-H", &all]).map(|(status, _)| status),
        Some(200)
    );

    let left = std::fs::read_dir(dev.cluster.join("uploads/operator"))
        .expect("it is there")
        .flatten();
    let left: u64 = left
        .map(|file| file.metadata().expect("it is there").len())
        .sum();
    assert_eq!(
        left,
        file.len() as u64,
        "only the uuid is left, for a client that missed the response"
    );
}

/// Writes a self-signed certificate for `zg.example`, and its key.
fn make_certificate(certificate: &str, key: &str) {
    let made = Command::new("openssl")
        .args([
            "req",
            "-x509",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:prime256v1",
            "-nodes",
            "-days",
            "2",
        ])
        .args([
            "-subj",
            "/CN=zg.example",
            "-addext",
            "subjectAltName=DNS:zg.example",
        ])
        .args(["-keyout", key, "-out", certificate])
        .output()
        .expect("it runs");
    assert!(made.status.success(), "{made:?}");
}
