# A single node with TLS and authentication, for the container image and the systemd unit.
# deploy/credentials creates the files in /etc/tidegate/credentials. docs/reference/settings.md lists every setting.
listen: 0.0.0.0:7420
http:
  listen: 0.0.0.0:7480
data: /var/lib/tidegate
tls:
  certificate: /etc/tidegate/credentials/tls.crt
  key: /etc/tidegate/credentials/tls.key
  peer_ca: /etc/tidegate/credentials/ca.crt
auth:
  tokens_file: /etc/tidegate/credentials/tokens.yaml
