# check-quorum.sh CONFIG REPLICAS: fails if replacing a metadata pod could take the quorum.
# CONFIG is the configuration of the running release, and REPLICAS the number of metadata pods in the next one.
set -eu

# Argo CD also runs the hook before the first installation.
if [ ! -e "$1" ]; then
  echo "no release is installed"
  exit 0
fi

# Pods that the next release adds or removes are not voters.
hosts=$(sed -n 's|^ *- https://\(.*-meta-[0-9]*\..*\):7420$|\1|p' "$1" | head -n "$2")
if [ -z "$hosts" ]; then
  echo "$1: expected the metadata nodes in cluster.peers"
  exit 1
fi

pods=0 voters=0 ready=0 unknown=0
for host in $hosts; do
  # The controller takes the highest pod down first, so only the lower ones count.
  ready_below=$ready
  pods=$((pods + 1))
  status=0
  # Like the kubelet's probe, this sends no credentials and verifies no certificate.
  headers=$(curl --fail --silent --show-error --insecure --noproxy '*' --max-time 10 --output /dev/null \
    --dump-header - "https://$host:7480/readyz") || status=$?
  # A pod that lost its volume may have left a voter behind.
  reported=$(echo "$headers" | sed -n 's/^tidegate-voters: *\([0-9]*\).*/\1/p')
  if [ "${reported:-0}" -gt "$voters" ]; then
    voters=$reported
  fi
  case $status in
    0) ready=$((ready + 1)); echo "${host%%.*} is ready" ;;
    # It has no address, does not listen, or reports a problem.
    6 | 7 | 22) echo "${host%%.*} is not ready" ;;
    *) unknown=$((unknown + 1)); echo "${host%%.*} did not respond" ;;
  esac
done

# No pod has reported its voters.
if [ "$voters" -eq 0 ]; then
  voters=$pods
fi
needed=$((voters / 2 + 1))
if [ "$voters" -eq 1 ] || [ "$ready_below" -ge "$needed" ]; then
  exit 0
fi
if [ $((ready + unknown)) -eq 0 ]; then
  echo "no metadata pod is ready, so a rollout interrupts nothing"
  exit 0
fi
echo "replacing ${host%%.*} would leave $ready_below of $voters voters ready, and the quorum needs $needed"
if [ "$voters" -gt "$pods" ]; then
  echo "there are more voters than pods; see 'tidegate cluster status', and remove the others"
fi
echo "repair the other pods first, or set meta.partition=$2 to replace none; see docs/deployment.md"
exit 1
