//! Graphs: jobs that are submitted in one request, so that they can depend on each other.

use crate::compress::{compress, decompress};
use crate::limit::{GRAPH_JOBS_MAX, GRAPH_SIZE_MAX};
use crate::{DecodeError, Reader, Record, Writer};

/// The body of a `submit_graph`. It is compressed, so an environment that all jobs share takes up
/// space only once.
#[derive(Clone, PartialEq, Eq, Debug, Default, bilrost::Message)]
pub struct GraphBody {
    /// Display name; may be empty.
    #[bilrost(tag(1), encoding(plainbytes))]
    pub name: Vec<u8>,
    /// The `submit_job` messages. A job can depend only on earlier ones.
    #[bilrost(tag(2), encoding(plainbytes))]
    pub jobs: Vec<Vec<u8>>,
}

impl GraphBody {
    pub fn encode(&self) -> Vec<u8> {
        let mut to = Writer::new();
        compress(&self.to_record(), &mut to);
        to.bytes
    }

    pub fn decode(body: &[u8]) -> Result<Self, DecodeError> {
        let from = &mut Reader::new(body);
        let plain = decompress(from, GRAPH_SIZE_MAX)?;
        from.end()?;

        let graph = Self::from_record(&plain)?;
        match graph.jobs.len() {
            1..=GRAPH_JOBS_MAX => Ok(graph),
            0 => Err(DecodeError::Body {
                what: "a graph must have at least one job",
            }),
            _ => Err(DecodeError::Body {
                what: "a graph has too many jobs",
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_shared_by_jobs_is_encoded_once() {
        let shared = "PATH=/opt/tools/bin ".repeat(100);
        let jobs: Vec<Vec<u8>> = (0..1_000)
            .map(|number| format!("{shared}{number}").into_bytes())
            .collect();
        let graph = GraphBody {
            name: b"g".to_vec(),
            jobs,
        };
        let body = graph.encode();
        assert!(body.len() < 50_000, "{} bytes", body.len());
        assert_eq!(GraphBody::decode(&body), Ok(graph));
        assert!(GraphBody::decode(&GraphBody::default().encode()).is_err());
        assert!(GraphBody::decode(&body[..body.len() - 1]).is_err());
    }
}
