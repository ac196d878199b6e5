//! HTTP clients for the gateway.

use std::io::{Read, Write};
use std::net::TcpStream;

use std::sync::OnceLock;

use serde_json::Value;

use super::command::command;
use super::dev::Dev;
use super::openapi::check_response;
use super::processes::processes_of;
use super::wait::{until, wait_until};

/// The OpenAPI document. Its paths and schemas are the same for all gateways.
static DOCUMENT: OnceLock<Value> = OnceLock::new();

/// Sends requests to a gateway.
pub struct Http {
    pub address: String,
    pub token: String,
}

#[derive(Debug)]
pub struct Reply {
    pub status: u16,
    pub head: String,
    pub body: Vec<u8>,
}

impl Reply {
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|_| panic!("{self:?}"))
    }

    pub fn header(&self, name: &str) -> String {
        let value = |line: &str| {
            line.split_once(": ")
                .filter(|(known, _)| known.eq_ignore_ascii_case(name))
                .map(|(_, value)| value.to_owned())
        };
        self.head
            .lines()
            .find_map(value)
            .unwrap_or_else(|| panic!("no {name}: {self:?}"))
    }

    pub fn code(&self) -> String {
        self.json()["error"]["code"]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    }
}

impl Http {
    /// Returns a client for the cluster's gateway, with an access token of the operator.
    pub fn of(dev: &Dev) -> Self {
        let read = |name: &str| std::fs::read_to_string(dev.cluster.join(name)).ok();
        let settings = read("gateway1/settings.toml").expect("it has settings");
        let line = settings
            .lines()
            .find_map(|line| line.strip_prefix("listen = "))
            .expect("it listens");
        let address = line.trim_matches('"').to_owned();
        let token = read("token").unwrap_or_else(|| {
            let made = dev.zg(&["token", "add", "admin"]).expect_success().stdout;
            std::fs::write(dev.cluster.join("token"), &made).expect("written");
            String::from_utf8(made).expect("a token is text")
        });
        let token = token.trim().to_owned();
        let http = Self { address, token };
        wait_until("the gateway is ready", || http.get("/readyz").status == 200);
        http
    }

    /// Creates an account, and returns a client that uses a token of that account.
    pub fn of_new_user(dev: &Dev, name: &str) -> Self {
        dev.zg(&["user", "add", name]).expect_success();
        let as_user = |words: &[&str]| {
            dev.zg(&[&["--cluster", name], words].concat())
                .expect_success()
        };
        as_user(&["login", &format!("{name}.invitation")]);
        Self {
            token: as_user(&["token", "new"]).text().trim().to_owned(),
            ..Self::of(dev)
        }
    }

    /// Finds the gateway's pid in `/proc`. The gateway is not a node of the cluster, so no command
    /// lists it.
    pub fn process(dev: &Dev) -> libc::pid_t {
        let settings = dev.cluster.join("gateway1/settings.toml");
        until("there is a gateway", || {
            Some(processes_of(&settings).first()?.0)
        })
    }

    /// Sends an HTTP/1.0 request, and reads until the connection closes. Status 0 means that there
    /// was no response.
    pub fn send(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Reply {
        let mut head = format!(
            "{method} {path} HTTP/1.0\r\ncontent-length: {}\r\n",
            body.len()
        );
        if !headers.iter().any(|(name, _)| *name == "host") {
            head += &format!("host: {}\r\n", self.address);
        }
        headers
            .iter()
            .for_each(|(name, value)| head += &format!("{name}: {value}\r\n"));
        let Ok(mut stream) = TcpStream::connect(&self.address) else {
            return Reply {
                status: 0,
                head: String::new(),
                body: Vec::new(),
            };
        };
        let mut answer = Vec::new();
        // The gateway may respond, and close the connection, before it has read everything.
        let _ = stream.write_all(&[head.as_bytes(), b"\r\n", body].concat());
        let _ = stream.read_to_end(&mut answer);
        let end = answer
            .windows(4)
            .position(|bytes| bytes == b"\r\n\r\n")
            .unwrap_or(answer.len());
        let head = String::from_utf8_lossy(&answer[..end]).into_owned();
        let status = head
            .split(' ')
            .nth(1)
            .and_then(|status| status.parse().ok())
            .unwrap_or(0);
        Reply {
            status,
            head,
            body: answer.get(end + 4..).unwrap_or_default().to_vec(),
        }
    }

    /// Sends a request with the access token, and checks the response against the OpenAPI document.
    pub fn ask(&self, method: &str, path: &str, body: &[u8]) -> Reply {
        let send = |method, path, body| {
            self.send(
                method,
                path,
                &[("authorization", &format!("Bearer {}", self.token))],
                body,
            )
        };
        let reply = send(method, path, body);
        if reply.head.contains("content-type: application/json") && reply.status < 300 {
            let document = DOCUMENT.get_or_init(|| send("GET", "/openapi.json", b"").json());
            check_response(document, method, path, reply.status, &reply.json());
        }
        reply
    }

    pub fn get(&self, path: &str) -> Reply {
        self.ask("GET", path, b"")
    }

    pub fn post(&self, path: &str, body: &Value) -> Reply {
        self.ask("POST", path, body.to_string().as_bytes())
    }

    /// Repeats a GET request until the response satisfies `is_it`.
    pub fn wait(&self, path: &str, is_it: impl Fn(&Value) -> bool) -> Value {
        until(&format!("{path} is as expected"), || {
            Some(self.get(path).json()).filter(&is_it)
        })
    }
}

/// Runs curl and returns status and body of the response; `None` if curl fails.
pub fn curl(arguments: &[&str]) -> Option<(u16, String)> {
    let output = command("curl")
        .args(["-sS", "--noproxy", "*", "-w", "\n%{http_code}"])
        .args(arguments)
        .output()
        .expect("it runs");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let (body, status) = text.rsplit_once('\n')?;
    output
        .status
        .success()
        .then(|| (status.parse().expect("a status"), body.to_owned()))
}

/// Checks all lists, including each account's lists, against the OpenAPI document. An empty list
/// always matches, so tests call this after they have filled some.
pub fn check_all_lists(dev: &Dev) {
    let http = Http::of(dev);
    let accounts = http.get("/api/v1/accounts").json();
    let accounts: Vec<&str> = accounts
        .as_array()
        .expect("a list")
        .iter()
        .filter_map(|row| row["account"].as_str())
        .collect();
    let document = http.get("/openapi.json").json();
    for (path, methods) in document["paths"].as_object().expect("it has paths") {
        let Some(parameters) = methods["get"]["parameters"].as_array() else {
            continue;
        };
        let required = parameters
            .iter()
            .filter(|parameter| parameter["required"] == true);
        match required
            .filter_map(|parameter| parameter["name"].as_str())
            .collect::<Vec<_>>()[..]
        {
            [] => assert_eq!(http.get(path).status, 200, "{path}"),
            ["account"] => accounts
                .iter()
                .for_each(|account| drop(http.get(&path.replace("{account}", account)))),
            _ => {}
        }
    }
    http.get("/api/v1/tokens/zgtoken/ZIG");
}
