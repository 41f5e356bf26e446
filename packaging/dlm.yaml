# Settings of `dlm serve`. The keys are its flags: see `dlm serve --help`.
# Validate with: dlm serve --config /etc/dlm/dlm.yaml --check
#
# As it stands, this file starts a single node. Hosts that start with it do NOT share
# their locks. For a cluster, set the peers below BEFORE the first start on any host,
# or replace this file with one that `dlm cluster init` writes.

listen: 127.0.0.1:7420
data-dir: /var/lib/dlm/raft

# A node that finds its data directory empty may have lost locks that are still held, so
# grants pause for max-ttl. Only the first start does not. A file beside this one, or in
# /var/log/dlm, records it. If you rebuild hosts, replace this line by "pause-if-empty: true".
new-cluster: once

# All nodes of a cluster get the same peers, and their own name and peer-listen.
# name: n1
# peer-listen: 10.0.0.1:7421
# peers: ["10.0.0.1:7421", "10.0.0.2:7421", "10.0.0.3:7421"]
# peer-cert: /etc/dlm/peer.crt
# peer-key: /etc/dlm/peer.key
# peer-ca: /etc/dlm/ca.crt

# Required to listen beyond loopback:
# tls-cert: /etc/dlm/server.crt
# tls-key: /etc/dlm/server.key
# clients-file: /etc/dlm/clients.yaml

# Grants pause for this long after a restore, or the loss of all data.
# max-ttl: 1d

# audit-log: /var/log/dlm/audit.log
