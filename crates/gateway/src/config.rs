//! The settings of a gateway: one TOML file.
//!
//! The comments on the fields become doc/reference/settings.md.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use schemars::JsonSchema;
use serde::Deserialize;

use crate::proxy::Proxy;

/// Why a gateway cannot start, or had to stop.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// The settings, with absolute paths.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The gateway's own cluster directory. `ZG_MASTERS` overrides the masters in it.
    pub cluster: PathBuf,
    /// Address of the HTTP server. An address that other machines can reach requires TLS or a
    /// proxy.
    #[serde(default = "default_listen")]
    pub listen: SocketAddr,
    /// Host names of this gateway, besides its address and localhost.
    #[serde(default)]
    pub names: Vec<String>,
    /// Address at which a reverse proxy serves this gateway, such as `https://example.org/zg`.
    #[schemars(with = "Option<String>")]
    pub proxy: Option<Proxy>,
    /// For TLS: the certificate chain in PEM.
    pub certificate: Option<PathBuf>,
    /// For TLS: the secret key in PEM.
    pub key: Option<PathBuf>,
    /// Registries that images may come from, besides this machine's Docker Engine.
    #[serde(default = "default_registries")]
    pub registries: Vec<String>,
    /// Socket of that Docker Engine; ignored if it does not exist.
    #[serde(default = "default_docker_socket")]
    pub docker_socket: Option<PathBuf>,
    /// Maximum size of a file, in bytes.
    #[serde(default = "default_upload_size_max")]
    pub upload_size_max: u64,
    /// Directory for unfinished uploads, owned by the gateway's user with mode 700. Default: a
    /// directory below `$TMPDIR` or `/var/tmp`.
    upload_dir: Option<PathBuf>,
}

fn default_listen() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 7700))
}

fn default_registries() -> Vec<String> {
    vec!["docker.io".to_owned()]
}

fn default_docker_socket() -> Option<PathBuf> {
    Some("/run/docker.sock".into())
}

fn default_upload_size_max() -> u64 {
    1 << 40
}

impl Config {
    pub fn load(path: &Path) -> Result<Self, Error> {
        let mut config: Self = node::settings::load(path)?;
        let dir = path.parent().unwrap_or(Path::new("."));
        config.cluster = dir.join(&config.cluster);
        for file in [
            &mut config.certificate,
            &mut config.key,
            &mut config.upload_dir,
        ] {
            *file = file.take().map(|file| dir.join(file));
        }
        config.check()?;
        Ok(config)
    }

    /// Returns the settings of a personal gateway. `proxy` is its own address, with the token as
    /// the prefix.
    pub(crate) fn personal(cluster: PathBuf, upload_dir: PathBuf, proxy: Option<Proxy>) -> Self {
        Self {
            cluster,
            listen: default_listen(),
            names: Vec::new(),
            proxy,
            certificate: None,
            key: None,
            registries: Vec::new(),
            docker_socket: None,
            upload_size_max: default_upload_size_max(),
            upload_dir: Some(upload_dir),
        }
    }

    /// Returns the directory for unfinished uploads. Each cluster has its own default, because the
    /// same account and idempotency key may refer to different files in different clusters.
    pub fn upload_dir(&self) -> PathBuf {
        self.upload_dir.clone().unwrap_or_else(|| {
            let cluster = self
                .cluster
                .canonicalize()
                .unwrap_or_else(|_| self.cluster.clone());
            let name =
                wire::hex(&content::hash_bytes(cluster.as_os_str().as_encoded_bytes()).0[..8]);
            let parent = std::env::var_os("TMPDIR").map_or("/var/tmp".into(), PathBuf::from);
            parent.join(format!("zg-gateway-{name}"))
        })
    }

    /// Requires TLS, here or at a proxy, unless only this machine can connect: each request
    /// contains an access token.
    fn check(&self) -> Result<(), Error> {
        let has_tls = self.certificate.is_some() && self.key.is_some();
        if self.certificate.is_some() != self.key.is_some() {
            return Err("settings: TLS needs both certificate and key".into());
        }
        if !has_tls && self.proxy.is_none() && !self.listen.ip().is_loopback() {
            let listen = self.listen;
            return Err(format!(
                "settings: listen = \"{listen}\" accepts remote connections, which requires TLS: set certificate \
                 and key, name a proxy, or listen on 127.0.0.1"
            )
            .into());
        }
        Ok(())
    }
}
