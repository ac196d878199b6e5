"""Applies examples/kubernetes to a real Kubernetes node, and gets further workers from it with `zg
alloc`.

The node has neither cluster DNS nor a storage class. This test answers for the servers' names, and
makes their volumes.
"""

import json
import re
import shutil
import socket
import threading
from contextlib import contextmanager

import pytest

from lab import REPOSITORY, CommandFailed, stop, until

pytestmark = pytest.mark.packages

NODE = "10.99.0.1"
VERSION = re.search(r'^version = "(.*)"', (REPOSITORY / "Cargo.toml").read_text(), re.M)[1]
ALLOC = (
    f"zg alloc kubernetes --image ziggurat:{VERSION} --cpus 1 --mem 1G --time-limit 1m --max 3 "
    "--idle 10s --interval 2s"
)


def prepare(site):
    return site.conda(
        "kubernetes", "kubernetes-server", "kubernetes-node", "kubernetes-client", "etcd"
    )


def start_node(site):
    root = site.shell("node", KUBECONFIG=str(site.directory / "node/kubeconfig"))
    root.variables["PATH"] += f":{prepare(site)}/bin"
    shutil.copy(REPOSITORY / "tests/deploy/kubernetes-node.sh", root.home)
    root.start("node", f"bash kubernetes-node.sh {site.package('*-image.tar')} {NODE}")
    until("the node is ready", lambda: " Ready " in root.run("kubectl get nodes").output)
    until("pods can be made", lambda: root.run("kubectl get serviceaccount default").code == 0)
    return root


@contextmanager
def serve_names(root):
    """Answers DNS queries for POD.ziggurat.default.svc with the address of the pod."""
    addresses = {}
    is_over = threading.Event()
    with root.machine.network():
        server = socket.socket(type=socket.SOCK_DGRAM)
    server.settimeout(1)
    server.bind((NODE, 53))

    def follow():
        while not is_over.wait(1):
            listed = root.run(
                "kubectl get pods -o custom-columns=:.metadata.name,:.status.podIP"
            ).output
            addresses.update(re.findall(r"^(\S+) +([0-9.]+)$", listed, re.M))

    def answer():
        while not is_over.is_set():
            try:
                query, client = server.recvfrom(512)
            except TimeoutError:
                continue

            end = query.index(0, 12) + 5
            pod, is_ipv4 = query[13 : 13 + query[12]].decode(), query[end - 4 : end - 2] == b"\0\1"
            record = (
                b"\xc0\x0c\0\1\0\1\0\0\0\0\0\4" + socket.inet_aton(addresses[pod])
                if is_ipv4 and pod in addresses
                else b""
            )
            server.sendto(
                query[:2]
                + b"\x81\x80\0\1\0"
                + bytes([bool(record), 0, 0, 0, 0])
                + query[12:end]
                + record,
                client,
            )

    threads = [threading.Thread(target=work) for work in [follow, answer]]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        is_over.set()
        for thread in threads:
            thread.join()
        server.close()


def test_kubernetes_runs_a_cluster_and_allocates_workers(site):
    site.root.ok(f"ip address add {NODE}/32 dev lo")
    site.replace_file("/etc/resolv.conf", f"nameserver {NODE}\n")
    root = start_node(site)

    for number in range(3):
        spec = {
            "capacity": {"storage": "100Gi"},
            "accessModes": ["ReadWriteOnce"],
            "hostPath": {"path": f"{site.directory}/volume{number}", "type": "DirectoryOrCreate"},
        }
        volume = {
            "apiVersion": "v1",
            "kind": "PersistentVolume",
            "metadata": {"name": f"v{number}"},
            "spec": spec,
        }
        root.ok(f"echo '{json.dumps(volume)}' | kubectl create --filename -")

    with serve_names(root):
        try:
            deployment(root)
            allocations(root)
        finally:
            root.run(
                "kubectl get pods -o wide >../logs/pods.log; "
                "kubectl logs --prefix --tail=200 "
                "--selector app.kubernetes.io/name >../logs/containers.log"
            )
            root.run("kubectl delete statefulsets,deployments,pods --all --timeout 100s")


def deployment(root):
    shutil.copytree(REPOSITORY / "examples", root.home / "examples")
    manual = re.findall(
        r"^```\n(.*?)^```", (REPOSITORY / "doc/operations/kubernetes.md").read_text(), re.M | re.S
    )
    for block in (block for block in manual if "kubectl" in block and "port-forward" not in block):
        root.ok(block)
    until(
        "three servers and two workers are up",
        lambda: len(root.nodes()) == 11,
        ignoring=CommandFailed,
    )
    assert {
        (node["cpus"], node["memory_bytes"], node["sandbox"]) for node in root.nodes("worker")
    } == {(2, 4 << 30, "full")}
    root.ok(
        "mkdir -p job; cd job; echo kept >data; "
        "zg run --name before --array 1-20 --input data -- cp data result"
    )

    # The servers are deleted together, so only their volumes have the data. All get new addresses.
    before = {node["id"] for node in root.nodes() if node["role"] != "worker"}
    root.ok(
        r"for file in ../volume*/server/master/settings.toml; do printf '[timings]\n"
        r"ephemeral_silence_ms = 30000\n' >>$file; done"
    )
    root.ok("kubectl delete pods --selector app.kubernetes.io/name=ziggurat-server")
    until("all are back", lambda: len(root.nodes()) == 11, ignoring=CommandFailed)
    assert before == {node["id"] for node in root.nodes() if node["role"] != "worker"}
    assert (
        root.ok("cd job; zg run --input job:before -- sh -c 'cat before/*/result'") == "kept\n" * 20
    )
    root.ok("kubectl scale deployment ziggurat-worker --replicas 0")
    until("the workers have left", lambda: not root.nodes("worker", None))


def allocations(root):
    def pods():
        return root.ok(
            "kubectl get pods --selector app.kubernetes.io/managed-by=zg-alloc --output name"
        ).split()

    # The pods cannot mount files, which `zg submit` cannot know before there is an allocator.
    root.ok(
        "cd job; zg submit --copy --name work --array 1-2000 --cpus 0.25 --input data "
        "--shell 'sleep 0.2; test -s data && echo $ZG_CHUNK'"
    )
    wrong = root.start("wrong", f"{ALLOC} --program /nowhere/zg")
    until("it shows the log of a failed pod", lambda: "/nowhere/zg: not found" in root.log("wrong"))
    stop(wrong)
    until("its pods are gone", lambda: not pods())

    allocator = root.start("alloc", ALLOC)

    def busy():
        return [node for node in root.nodes("worker") if node["chunks_running"]]

    def pod_of(node):
        return node["name"].rsplit("-", 1)[0]

    until("a pod runs chunks", busy)
    allocator.kill()
    allocator = root.start("alloc", ALLOC)
    until(
        "it has found its workers",
        lambda: (
            root.log("alloc").count("ready:") == 2
            and "runs the worker" in root.log("alloc").split("ready:")[2]
        ),
    )

    deleted = pod_of(until("a pod runs chunks", busy)[0])
    root.ok(f"kubectl delete pod {deleted}")
    killed = until(
        "another pod runs chunks", lambda: [pod for pod in map(pod_of, busy()) if pod != deleted]
    )[0]
    ask = f"kubectl get pod {killed} -o jsonpath='{{.status.containerStatuses[0].containerID}}'"
    container = until("Kubernetes knows its container", lambda: root.ok(ask))
    root.ok(
        "ctr --address c.sock --namespace k8s.io tasks kill "
        f"--signal KILL {container.split('//')[1]}"
    )

    repeated = root.expect_once_each("work", 2000)
    until("no pod is left", lambda: not pods())
    stop(allocator)
    until("the masters have forgotten the killed worker", lambda: not root.nodes("worker", None))
    assert repeated > 0
    print(f"kubernetes: {root.log('alloc').count('submitted')} pods, {repeated} chunks ran again")
