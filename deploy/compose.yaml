# A trial cluster on one machine. See docs/operate/compose.md.
name: trine

x-trine: &trine
  # Built once, by `setup`.
  image: &image trine:0.2.0
  pull_policy: never
  depends_on:
    setup: {condition: service_completed_successfully}
  restart: on-failure
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *trine
  command: [node, --config, /etc/trine/node.toml]

x-balancer: &balancer
  <<: *trine
  command: [balancer, --config, /etc/trine/balancer.toml]
  volumes: ["balancer:/etc/trine:ro"]

services:
  # Creates keys and configurations. It runs as root to give them to the image's user.
  setup:
    image: *image
    pull_policy: never
    build: {context: .., dockerfile: deploy/docker/Dockerfile}
    entrypoint: [bash, /compose-setup]
    user: "0:0"
    network_mode: none
    read_only: true
    cap_drop: [ALL]
    cap_add: [CHOWN, DAC_OVERRIDE]
    security_opt: ["no-new-privileges:true"]
    volumes:
      - ./docker/compose-setup:/compose-setup:ro
      - type: bind
        source: ${VENDOR_ROOT:-./vendor.root}
        target: /vendor.root
        read_only: true
        bind: {create_host_path: false}
      - pki:/setup/pki
      - node-1-config:/setup/node-1
      - node-2-config:/setup/node-2
      - node-3-config:/setup/node-3
      - balancer:/setup/balancer
      - operator:/setup/operator
  node-1:
    <<: *node
    volumes: ["node-1-config:/etc/trine:ro", "node-1:/var/lib/trine/node"]
    networks: {trine: {ipv4_address: 10.88.0.11}}
  node-2:
    <<: *node
    volumes: ["node-2-config:/etc/trine:ro", "node-2:/var/lib/trine/node"]
    networks: {trine: {ipv4_address: 10.88.0.12}}
  node-3:
    <<: *node
    volumes: ["node-3-config:/etc/trine:ro", "node-3:/var/lib/trine/node"]
    networks: {trine: {ipv4_address: 10.88.0.13}}
  balancer-1:
    <<: *balancer
    networks: {trine: {ipv4_address: 10.88.0.21}}
    ports: ["127.0.0.1:22450:22450"]
  balancer-2:
    <<: *balancer
    networks: {trine: {ipv4_address: 10.88.0.22}}
    ports: ["127.0.0.1:22449:22450"]
  # Enrolls the nodes and forms the cluster, then exits.
  operator:
    <<: *trine
    command: [cluster, form, --host, &nodes "10.88.0.11,10.88.0.12,10.88.0.13", --dir, /etc/trine]
    environment: {TRINE_CONTEXT: /etc/trine/context.toml, TRINE_HOST: *nodes}
    volumes: ["operator:/etc/trine:ro"]
    networks: [trine]

networks:
  trine:
    ipam: {config: [{subnet: 10.88.0.0/24}]}

volumes:
  pki: {}
  operator: {}
  balancer: {}
  node-1-config: {}
  node-2-config: {}
  node-3-config: {}
  node-1: {}
  node-2: {}
  node-3: {}
