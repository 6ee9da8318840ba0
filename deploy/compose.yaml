# A whole cluster on one machine, to try it out: three nodes and two balancers,
# each with its own address on a network of their own. Not a way to survive the
# loss of that machine.
#
# Needs ./trine with node-N.toml, balancer-N.toml and their tls/ and trust/
# folders, made as in docs/operate/install.md, with these addresses.
x-trine: &trine
  image: trine:0.1.1
  build: {context: .., dockerfile: deploy/docker/Dockerfile}
  restart: on-failure
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  node-1:
    <<: *trine
    command: [node, --config, /etc/trine/node-1.toml]
    volumes: ["./trine:/etc/trine:ro", "node-1:/var/lib/trine/node"]
    networks: {trine: {ipv4_address: 10.88.0.11}}
  node-2:
    <<: *trine
    command: [node, --config, /etc/trine/node-2.toml]
    volumes: ["./trine:/etc/trine:ro", "node-2:/var/lib/trine/node"]
    networks: {trine: {ipv4_address: 10.88.0.12}}
  node-3:
    <<: *trine
    command: [node, --config, /etc/trine/node-3.toml]
    volumes: ["./trine:/etc/trine:ro", "node-3:/var/lib/trine/node"]
    networks: {trine: {ipv4_address: 10.88.0.13}}
  balancer-1:
    <<: *trine
    command: [balancer, --config, /etc/trine/balancer-1.toml]
    volumes: ["./trine:/etc/trine:ro"]
    networks: {trine: {ipv4_address: 10.88.0.21}}
    ports: ["127.0.0.1:22450:22450"]
  balancer-2:
    <<: *trine
    command: [balancer, --config, /etc/trine/balancer-2.toml]
    volumes: ["./trine:/etc/trine:ro"]
    networks: {trine: {ipv4_address: 10.88.0.22}}
    ports: ["127.0.0.1:22449:22450"]

networks:
  trine:
    ipam: {config: [{subnet: 10.88.0.0/24}]}

volumes:
  node-1: {}
  node-2: {}
  node-3: {}
