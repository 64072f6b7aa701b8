# Three metadata nodes and two compute nodes on one host, with TLS and authentication. From the repository root:
#
#   deploy/credentials deploy/docker/credentials meta-1 meta-2 meta-3 worker-1 worker-2
#   docker build -f deploy/docker/Dockerfile -t tidegate:0.8.0 .
#   docker compose -f deploy/docker/compose.yaml up --wait
name: tidegate

x-node: &node
  image: tidegate:0.8.0
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 15s
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-cluster: &cluster
  TIDEGATE_CLUSTER_PEERS: https://meta-1:7420,https://meta-2:7420,https://meta-3:7420
  TIDEGATE_LAKE: /mnt/lake

x-credentials: &credentials
  type: bind
  source: ./credentials/node
  target: /etc/tidegate/credentials
  read_only: true
  bind: {create_host_path: false}

services:
  meta-1:
    <<: *node
    environment:
      <<: *cluster
      TIDEGATE_ROLES: meta,coordinator
      TIDEGATE_ADVERTISE: https://meta-1:7420
    volumes: [*credentials, "lake:/mnt/lake", "meta-1:/var/lib/tidegate"]
    ports: ["127.0.0.1:7420:7420", "127.0.0.1:7480:7480"]
  meta-2:
    <<: *node
    environment:
      <<: *cluster
      TIDEGATE_ROLES: meta,coordinator
      TIDEGATE_ADVERTISE: https://meta-2:7420
    volumes: [*credentials, "lake:/mnt/lake", "meta-2:/var/lib/tidegate"]
    ports: ["127.0.0.1:7421:7420", "127.0.0.1:7481:7480"]
  meta-3:
    <<: *node
    environment:
      <<: *cluster
      TIDEGATE_ROLES: meta,coordinator
      TIDEGATE_ADVERTISE: https://meta-3:7420
    volumes: [*credentials, "lake:/mnt/lake", "meta-3:/var/lib/tidegate"]
    ports: ["127.0.0.1:7422:7420", "127.0.0.1:7482:7480"]
  worker-1:
    <<: *node
    environment:
      <<: *cluster
      TIDEGATE_ROLES: coordinator,worker
      TIDEGATE_ADVERTISE: https://worker-1:7420
    volumes: [*credentials, "lake:/mnt/lake", "worker-1:/var/lib/tidegate"]
  worker-2:
    <<: *node
    environment:
      <<: *cluster
      TIDEGATE_ROLES: coordinator,worker
      TIDEGATE_ADVERTISE: https://worker-2:7420
    volumes: [*credentials, "lake:/mnt/lake", "worker-2:/var/lib/tidegate"]

volumes:
  lake:
  meta-1:
  meta-2:
  meta-3:
  worker-1:
  worker-2:
