# Runs one Kubernetes node in the current directory, without a network. It needs namespaces of
# its own. usage: kubernetes-node.sh IMAGE ADDRESS
set -e
here=$PWD
# The kubelet changes settings of the kernel unless it reads the values that it wants, so it is shown copies.
for part in vm kernel fs; do
    mount --bind /proc/sys/$part /proc/sys/$part
    mount -o remount,bind,ro /proc/sys/$part
done
echo 1 >one
echo 10 >ten
mount --bind one /proc/sys/vm/overcommit_memory
mount --bind one /proc/sys/kernel/panic_on_oops
mount --bind ten /proc/sys/kernel/panic
for dir in /run /var/log /var/lib; do mount -t tmpfs zg $dir; done
mount --make-rshared /

openssl genrsa -out accounts.key 2048
echo 'secret,admin,1,system:masters' >tokens.csv
cat >kubeconfig <<END
{apiVersion: v1, kind: Config, current-context: c, contexts: [{name: c, context: {cluster: c, user: u}}],
 users: [{name: u, user: {token: secret}}],
 clusters: [{name: c, cluster: {server: "https://127.0.0.1:6443", insecure-skip-tls-verify: true}}]}
END
mkdir cni pause
cat >cni/1.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [
  {"type": "ptp", "ipam": {"type": "host-local", "subnet": "10.96.0.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
cat >containerd.toml <<END
version = 2
root = "$here/root"
state = "$here/state"
disabled_plugins = ["io.containerd.internal.v1.opt"]
grpc.address = "$here/c.sock"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/library/pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
disable_hugetlb_controller = true
cni = { bin_dir = "/usr/lib/cni", conf_dir = "$here/cni" }
END
cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
address: $2
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
containerRuntimeEndpoint: unix://$here/c.sock
cgroupsPerQOS: false
enforceNodeAllocatable: []
failSwapOn: false
failCgroupV1: false
oomScoreAdj: 0
makeIPTablesUtilChains: false
volumePluginDir: $here/volumes
evictionHard: {}
imageGCHighThresholdPercent: 100
featureGates: {KubeletInUserNamespace: true}
END

# The image of each pod's first container only sleeps.
mkdir -p pause/root/bin
cp /bin/busybox pause/root/bin
tar -C pause/root -cf pause/layer.tar .
cat >pause/config.json <<END
{"architecture": "$(dpkg --print-architecture)", "os": "linux", "config": {"Entrypoint": ["/bin/busybox", "sleep", "9999999"]},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum pause/layer.tar | cut -d ' ' -f 1)"]}}
END
echo '[{"Config": "config.json", "RepoTags": ["pause:1"], "Layers": ["layer.tar"]}]' >pause/manifest.json
tar -C pause -cf pause.tar manifest.json config.json layer.tar

etcd --data-dir etcd &>etcd.log &
kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir certificates --bind-address 127.0.0.1 \
    --advertise-address "$2" --service-account-key-file accounts.key --service-account-signing-key-file accounts.key \
    --service-account-issuer test --token-auth-file tokens.csv --service-cluster-ip-range 10.98.0.0/24 \
    --kubelet-preferred-address-types InternalIP --allow-privileged &>api.log &
containerd --config containerd.toml &>containerd.log &
until kubectl get --raw /readyz; do sleep 1; done
for image in pause.tar "$1"; do ctr --address c.sock --namespace k8s.io images import "$image"; done
kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 \
    --service-account-private-key-file accounts.key --flex-volume-plugin-dir volumes &>controllers.log &
kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0 &>scheduler.log &
kubelet --config kubelet.yaml --kubeconfig kubeconfig --root-dir "$here/kubelet" --cert-dir "$here/kubelet-certificates" \
    --node-ip "$2" &>kubelet.log &
wait
