//! Views of contributions, of the archive of completed work, and of research protocols.

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use super::{View, ViewParameters, after_key, is_wanted, pair};
use crate::action::LargeNumber;
use crate::ledger::Ledger;
use crate::table::shards::{ColdSegment, RowKey, expect_shard, root_of};
use crate::text::{base64, hex, uuid};
use crate::{Contribution, ContributorRole, Name, Protocol, ProtocolKey, Result};

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Contribution")]
pub struct ContributionJson {
    /// Account of the worker
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    worker: Option<String>,
    /// Account of the dispatcher
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    dispatcher: Option<String>,
    /// Account of the researcher
    researcher: String,
    /// CPU time in microseconds
    total_time: LargeNumber,
    /// The part that is not paid yet
    unpaid_time: LargeNumber,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "RecordedWork")]
pub struct RecordedWorkJson {
    /// Account of the worker
    worker: String,
    /// Account of the researcher
    researcher: String,
    /// CPU time in microseconds
    time: LargeNumber,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Shards")]
pub struct ShardsJson {
    /// Hash of all recorded work, in hex
    jobs_root: String,
    /// The shards that are not empty
    shards: Vec<ShardJson>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Shard")]
struct ShardJson {
    /// Number
    shard: u16,
    /// Hash of its rows, in hex
    shard_root: String,
    /// Number of rows in memory
    rows: usize,
    /// Files with further rows
    segments: Vec<ShardSegmentJson>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ShardSegment")]
struct ShardSegmentJson {
    /// UUID of the stored file
    shard_uri: String,
    /// SHA-256 hash of the file, in hex
    digest: String,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ResearchProtocol")]
pub struct ResearchProtocolJson {
    /// Title of the research
    title: String,
    /// Account of the owner
    owner: String,
    /// The account whose jobs it pays for
    researcher: String,
    /// Location of the data; may be empty
    datadir: String,
    /// The account that gave the fund
    fundaccount: String,
    /// Amount that is left
    fund: String,
    /// Contract of the token
    tokencontract: String,
    /// Pay of workers, such as 1 ZIG/cpu-hour
    pay: String,
    /// Pay of dispatchers
    dispatcher_pay: String,
    /// True if it pays only when payout is called
    pay_by_hand: bool,
    /// The part of the fund that is due
    owed: String,
    /// Nodes of other accounts that the protocol's owner has admitted
    admitted: Vec<AdmittedWorkerJson>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "AdmittedWorker")]
struct AdmittedWorkerJson {
    /// Name of the node
    node: String,
    /// Its id in offers
    node_id: String,
    /// Its owner
    account: String,
    /// Number of CPUs that are used and paid for
    cpus: u32,
    /// admitted, or why it gets no work: dismissed, suspect, too_dear or not_offered
    state: &'static str,
}

impl Ledger {
    pub(super) fn contributions_page(
        &self,
        role: ContributorRole,
        mut query: ViewParameters,
    ) -> Result<View> {
        let who = query.take(role.word(), str::parse::<Name>)?;
        let researcher = query.take("researcher", str::parse::<Name>)?;
        let (after, page) = query.page(pair::<Name, Name>)?;
        let rows = self
            .contributions(role)
            .skip_while(|row| Some((row.0, row.1)) <= after);
        let rows = rows.filter(|row| is_wanted(who, row.0) && is_wanted(researcher, row.1));
        Ok(page.fill(rows.map(|(who, researcher, it)| {
            (
                format!("{who}-{researcher}"),
                contribution_json(role, who, researcher, it),
            )
        })))
    }

    pub(super) fn contribution_json(
        &self,
        role: ContributorRole,
        who: Name,
        researcher: Name,
    ) -> Result<ContributionJson> {
        Ok(contribution_json(
            role,
            who,
            researcher,
            self.jobs.find(role, who, researcher)?,
        ))
    }

    /// Lists only the rows in memory, not those in cold segments.
    pub(super) fn rows_page(&self, mut query: ViewParameters) -> Result<View> {
        let worker = query.take("worker", str::parse::<Name>)?;
        let wanted = query.take("researcher", str::parse::<Name>)?;
        let (after, page) = query.page(pair::<Name, u64>)?;

        // No row has the time 0, and `None` is below every key.
        let after = after.max(worker.map(|worker| (worker, 0)));
        let after = after.map(|(worker, time)| RowKey { worker, time });
        let rows = after_key(&self.jobs.shards.rows, after)
            .take_while(|(key, _)| is_wanted(worker, key.worker));
        let rows =
            rows.filter_map(|(key, researcher)| Some((key.worker, key.time, (*researcher)?)));
        let rows = rows.filter(|(_, _, researcher)| is_wanted(wanted, *researcher));
        Ok(page.fill(rows.map(|(worker, time, researcher)| {
            let worker = worker.to_string();
            let researcher = researcher.to_string();
            let key = format!("{worker}-{time}");
            (
                key,
                RecordedWorkJson {
                    worker,
                    researcher,
                    time: time.into(),
                },
            )
        })))
    }

    /// The hash of the archive, and its non-empty shards.
    pub(super) fn shards_json(&self) -> ShardsJson {
        let roots = self.jobs.shards.roots();
        let shards = self.jobs.shards.in_use().map(|(shard, rows, segments)| {
            let segment = |it: &ColdSegment| ShardSegmentJson {
                shard_uri: uuid(it.file),
                digest: hex(&it.digest),
            };
            ShardJson {
                shard,
                shard_root: hex(&roots[usize::from(shard)]),
                rows,
                segments: segments.iter().map(segment).collect(),
            }
        });
        ShardsJson {
            jobs_root: hex(&root_of(&roots)),
            shards: shards.collect(),
        }
    }

    /// The rows of a shard as they are stored in a file, in base64. Gateways decode it.
    pub(super) fn shard_json(&self, shard: &str) -> Result<Value> {
        let number = shard.parse().unwrap_or(u16::MAX);
        expect_shard(number)?;
        Ok(json!({ "shard": number, "content": base64(&self.shard_content(number)) }))
    }

    pub(super) fn protocols_page(&self, mut query: ViewParameters) -> Result<View> {
        let owner = query.take("owner", str::parse::<Name>)?;
        let researcher = query.take("researcher", str::parse::<Name>)?;
        let (after, page) = query.page(pair::<Name, Name>)?;

        let after = after.map(|(owner, researcher)| ProtocolKey { owner, researcher });
        let rows = self.protocols_after(owner, after);
        let rows = rows.filter(|(key, _)| is_wanted(researcher, key.researcher));
        Ok(
            page.fill(rows.map(|(ProtocolKey { owner, researcher }, protocol)| {
                (
                    format!("{owner}-{researcher}"),
                    self.shown_protocol(*owner, *researcher, protocol),
                )
            })),
        )
    }

    /// The protocols after a key, of one owner or of all.
    fn protocols_after(
        &self,
        owner: Option<Name>,
        after: Option<ProtocolKey>,
    ) -> impl Iterator<Item = (&ProtocolKey, &Protocol)> {
        // No researcher has the empty name, and `None` is below every key.
        let researcher = Name::default();
        let after = after.max(owner.map(|owner| ProtocolKey { owner, researcher }));
        after_key(&self.registry.protocols, after)
            .take_while(move |(key, _)| is_wanted(owner, key.owner))
    }

    /// The owner's protocol for its own research, or else its first protocol.
    pub(super) fn main_protocol_json(&self, owner: Name) -> Result<ResearchProtocolJson> {
        let own = self
            .protocols_after(Some(owner), None)
            .map(|(key, _)| key.researcher);
        let researcher = if self.protocol(owner, owner).is_some() {
            None
        } else {
            own.into_iter().next()
        };
        self.protocol_json(owner, researcher.unwrap_or(owner))
    }

    pub(super) fn protocol_json(
        &self,
        owner: Name,
        researcher: Name,
    ) -> Result<ResearchProtocolJson> {
        Ok(self.shown_protocol(owner, researcher, self.registry.find(owner, researcher)?))
    }

    fn shown_protocol(
        &self,
        owner: Name,
        researcher: Name,
        protocol: &Protocol,
    ) -> ResearchProtocolJson {
        let admitted = protocol
            .admitted
            .iter()
            .map(|(node, worker)| AdmittedWorkerJson {
                node: worker.name.clone(),
                node_id: crate::node_id(node),
                account: worker.seller.to_string(),
                cpus: worker.cpus,
                state: self
                    .admission_obstacle(protocol, researcher, *node)
                    .unwrap_or("admitted"),
            });
        let owed = crate::Asset {
            amount: self.owed(ProtocolKey { owner, researcher }).units(),
            ..protocol.fund
        };

        ResearchProtocolJson {
            title: protocol.title.clone(),
            owner: owner.to_string(),
            researcher: researcher.to_string(),
            datadir: protocol.datadir.clone(),
            fundaccount: protocol.fundaccount.to_string(),
            fund: protocol.fund.to_string(),
            tokencontract: protocol.tokencontract.to_string(),
            pay: protocol.pay.to_string(),
            dispatcher_pay: protocol.dispatcher_pay.to_string(),
            pay_by_hand: protocol.pays_by_hand,
            owed: owed.to_string(),
            admitted: admitted.collect(),
        }
    }
}

fn contribution_json(
    role: ContributorRole,
    who: Name,
    researcher: Name,
    it: Contribution,
) -> ContributionJson {
    ContributionJson {
        worker: (role == ContributorRole::Worker).then(|| who.to_string()),
        dispatcher: (role == ContributorRole::Dispatcher).then(|| who.to_string()),
        researcher: researcher.to_string(),
        total_time: it.total_time.into(),
        unpaid_time: it.unpaid_time.into(),
    }
}
