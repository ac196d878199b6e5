//! The program `zg-gateway`. The tests in `tests/cluster` run the gateway as a part of `zg`.

use std::process::Command;

#[test]
fn the_gateway_is_a_program_of_its_own() {
    for option in ["-h", "--help", "-V", "--version"] {
        let mut gateway = Command::new(env!("CARGO_BIN_EXE_zg-gateway"));
        let output = gateway.arg(option).output().expect("it starts");

        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{output:?}");
        assert!(output.stderr.is_empty(), "{output:?}");
        assert!(text.contains("zg-gateway "), "{text}");
    }
}
