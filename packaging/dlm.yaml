# Settings of `dlm serve`. The keys are its flags: see `dlm serve --help`.
# Validate with: dlm serve --config /etc/dlm/dlm.yaml --check

listen: 127.0.0.1:7420
data-dir: /var/lib/dlm/raft

# Required to listen beyond loopback:
# tls-cert: /etc/dlm/server.crt
# tls-key: /etc/dlm/server.key
# clients-file: /etc/dlm/clients.yaml

# For a cluster, set these before the first start. All nodes get the same peers.
# peer-listen: 10.0.0.1:7421
# peers: ["10.0.0.1:7421", "10.0.0.2:7421", "10.0.0.3:7421"]
# peer-cert: /etc/dlm/peer.crt
# peer-key: /etc/dlm/peer.key
# peer-ca: /etc/dlm/ca.crt

# A restore from a backup pauses grants for this long.
# max-ttl: 24h

# audit-log: /var/log/dlm/audit.log
