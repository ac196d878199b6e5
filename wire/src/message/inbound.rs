//! The messages that each role accepts.

use super::table::inbound;
use super::*;

inbound! {
    /// The messages that a master accepts from nodes and clients.
    ToMaster Master {
        WorkerStatus FileRequest Error NodeHello Lost LoadBalancerHeartbeat SubmitJob CancelJob RecordFile Query Watch
        ChangeMaster DropFiles PinFile ForgetJob ChangeNode LedgerCommand ReadOutput OutputRead ChangeAccess ShareJob
        ChangeJob SubmitGraph RequeueChunk ChunkRequeued OpenStream StreamOpened AdoptResults ExplainJob
        JobExplained SignalChunk ChunkSignaled SwitchBuild LeaseRequest WorkerCapabilityReport ExtendWorkspace
        SaveChunk ChunkSaved
    }
}

inbound! {
    /// The messages that a master accepts from other masters, on the socket reserved for them.
    ToMember Member {
        FileRequest FileResponse Error NodeHello RaftMessage StateHash MasterNotice
    }
}

inbound! {
    /// The messages that a load balancer accepts.
    ToLoadBalancer LoadBalancer {
        WorkerStatus Error NodeWelcome Inventory RetractAnswer Killed LeaderHeartbeat Committed Answer WatchBatch
        ExplainJob
    }
}

inbound! {
    /// The messages that a worker accepts.
    ToWorker Worker {
        WorkerRequest FileRequest Error NodeWelcome InventoryRequest Retract Kill ResultConfirmed LeaderHeartbeat
        ReadOutput Answer RequeueChunk OpenStream SignalChunk LeaseReply GangChanged SaveChunk
    }
}

inbound! {
    /// The messages that a storage node accepts.
    ToStorage Storage {
        FileRequest Error NodeWelcome LeaderHeartbeat Committed PutBegin PutBlock PutCommit HaveRequest ReplicateFiles
        ReconcileFiles Answer StreamPacket
    }
}

inbound! {
    /// The messages that a client accepts. Any node that stores or fetches a file is a client of
    /// the storage node.
    ToClient Client {
        FileResponse Error JobAccepted Committed Answer WatchBatch PutGrant PutAck PutDone HaveResponse LedgerReply
        OutputRead ChunkRequeued StreamOpened StreamPacket JobExplained ChunkSignaled ChunkSaved
    }
}
