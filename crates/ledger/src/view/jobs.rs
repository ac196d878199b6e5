//! Views of contributions, of the archive of completed work, and of research protocols (ledger spec §3.7).

use serde_json::{Value, json};

use super::{View, ViewParameters, after_key_of, is_wanted, pair};
use crate::action::number_json;
use crate::ledger::Ledger;
use crate::table::shards::{ColdSegment, expect_shard, root_of};
use crate::text::{base64, hex, uuid};
use crate::{Contribution, ContributorRole, Name, Protocol, Result};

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
    ) -> Result<Value> {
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
        let rows = after_key_of(&self.jobs.shards.rows, worker, after);
        let rows =
            rows.filter_map(|((worker, time), researcher)| Some((worker, *time, (*researcher)?)));
        let rows = rows.filter(|(_, _, researcher)| is_wanted(wanted, *researcher));
        Ok(page.fill(rows.map(|(worker, time, researcher)| {
            let (worker, researcher) = (worker.to_string(), researcher.to_string());
            let key = format!("{worker}-{time}");
            (
                key,
                json!({ "worker": worker, "researcher": researcher, "time": number_json(time) }),
            )
        })))
    }

    /// The hash of the archive, and its non-empty shards.
    pub(super) fn shards_json(&self) -> Value {
        let roots = self.jobs.shards.roots();
        let shards = self.jobs.shards.in_use().map(|(shard, rows, segments)| {
            let segment =
                |it: &ColdSegment| json!({ "shard_uri": uuid(it.file), "digest": hex(&it.digest) });
            json!({
                "shard": shard,
                "shard_root": hex(&roots[usize::from(shard)]),
                "rows": rows,
                "segments": segments.iter().map(segment).collect::<Value>(),
            })
        });
        json!({ "jobs_root": hex(&root_of(&roots)), "shards": shards.collect::<Value>() })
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
        let rows = after_key_of(&self.registry.protocols, owner, after);
        let rows = rows.filter(|((_, of), _)| is_wanted(researcher, *of));
        Ok(page.fill(rows.map(|((owner, researcher), protocol)| {
            (
                format!("{owner}-{researcher}"),
                self.shown_protocol(*owner, *researcher, protocol),
            )
        })))
    }

    /// The owner's protocol for its own research, or else its first protocol.
    pub(super) fn main_protocol_json(&self, owner: Name) -> Result<Value> {
        let own = after_key_of(&self.registry.protocols, Some(owner), None)
            .map(|((_, researcher), _)| *researcher);
        let researcher = if self.protocol(owner, owner).is_some() {
            None
        } else {
            own.into_iter().next()
        };
        self.protocol_json(owner, researcher.unwrap_or(owner))
    }

    pub(super) fn protocol_json(&self, owner: Name, researcher: Name) -> Result<Value> {
        Ok(self.shown_protocol(owner, researcher, self.registry.find(owner, researcher)?))
    }

    fn shown_protocol(&self, owner: Name, researcher: Name, protocol: &Protocol) -> Value {
        let admitted = protocol.admitted.iter().map(|(node, worker)| {
            json!({
                "node": worker.name,
                "node_id": crate::node_id(node),
                "account": worker.seller.to_string(),
                "cpus": worker.cpus,
                "state": self.admission_obstacle(protocol, researcher, *node).unwrap_or("admitted"),
            })
        });
        let mut shown = protocol_json(owner, researcher, protocol);
        shown["owed"] = crate::Asset {
            amount: self.owed((owner, researcher)).units(),
            ..protocol.fund
        }
        .to_string()
        .into();
        shown["admitted"] = admitted.collect();
        shown
    }
}

fn contribution_json(
    role: ContributorRole,
    who: Name,
    researcher: Name,
    it: Contribution,
) -> Value {
    json!({
        role.word(): who.to_string(),
        "researcher": researcher.to_string(),
        "total_time": number_json(it.total_time),
        "unpaid_time": number_json(it.unpaid_time),
    })
}

fn protocol_json(owner: Name, researcher: Name, protocol: &Protocol) -> Value {
    json!({
        "title": protocol.title,
        "owner": owner.to_string(),
        "researcher": researcher.to_string(),
        "datadir": protocol.datadir,
        "fundaccount": protocol.fundaccount.to_string(),
        "fund": protocol.fund.to_string(),
        "tokencontract": protocol.tokencontract.to_string(),
        "pay": protocol.pay.to_string(),
        "dispatcher_pay": protocol.dispatcher_pay.to_string(),
    "pay_by_hand": protocol.pays_by_hand,
    })
}
