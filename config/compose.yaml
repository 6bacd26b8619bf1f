# The cluster of "Three machines" in docs/deployment.md, in containers on one machine. How to start it: docs/install.md
# The three services with the same number stand for one machine, and the name machine-N tells that to `annulet status`.
# The cluster survives the loss of any such group.
name: annulet

x-service: &service
  restart: unless-stopped
  stop_grace_period: 45s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-annulet: &annulet
  <<: *service
  image: ${ANNULET_IMAGE:-localhost/annulet}
  healthcheck:
    # The image has no HTTP client.
    test:
      - CMD
      - bash
      - -c
      - exec 3<>/dev/tcp/127.0.0.1/7500 && printf 'GET /readyz HTTP/1.0\r\n\r\n' >&3 && grep '^HTTP/1.. 200' <&3
    interval: 5s
    timeout: 5s
    # Time to load the data directory.
    start_period: 5m

x-etcd: &etcd
  <<: *service
  image: localhost/annulet-etcd
  environment:
    ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
    ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
    # As in debian/annulet-etcd.service, for a faster failover.
    ETCD_HEARTBEAT_INTERVAL: 50
    ETCD_ELECTION_TIMEOUT: 500
    ETCD_PRE_VOTE: "true"
    ETCD_INITIAL_CLUSTER: etcd-1=http://etcd-1:2380,etcd-2=http://etcd-2:2380,etcd-3=http://etcd-3:2380

x-namenode: &namenode
  <<: *annulet
  depends_on: [etcd-1, etcd-2, etcd-3]
  networks: [default, etcd]
  environment:
    ANNULET_SECRET: &secret ${ANNULET_SECRET:?set it in config/.env, see docs/install.md}
    # For commands such as `annulet status`.
    ANNULET_NAMENODE: &namenodes namenode-1:7000,namenode-2:7000,namenode-3:7000
    ANNULET_NAMENODE__LISTEN: 0.0.0.0:7000
    ANNULET_NAMENODE__REPLICAS: 1
    ANNULET_NAMENODE__METRICS_LISTEN: 0.0.0.0:7500
    ANNULET_NAMENODE__DASHBOARD_LISTEN: 0.0.0.0:7100
    ANNULET_NAMENODE__DASHBOARD_PASSWORD: ${ANNULET_DASHBOARD_PASSWORD:?set it in config/.env, see docs/install.md}

x-datanode: &datanode
  <<: *annulet
  # `down` stops the DataNodes first, then the NameNodes, and etcd last.
  depends_on: [namenode-1, namenode-2, namenode-3]
  environment:
    ANNULET_SECRET: *secret
    ANNULET_NAMENODE: *namenodes
    ANNULET_DATANODE__REQUIREPASS: ${ANNULET_PASSWORD:?set it in config/.env, see docs/install.md}
    ANNULET_DATANODE__LISTEN: 0.0.0.0:7001
    ANNULET_DATANODE__METRICS_LISTEN: 0.0.0.0:7500
    ANNULET_DATANODE__DATA_DIR: /var/lib/annulet
    # With "auto", each container would claim 70 % of the machine.
    ANNULET_DATANODE__MAXMEMORY: ${ANNULET_MAXMEMORY:-512mb}
    # Keeps job queues from being evicted, even if you add a MAXMEMORY_POLICY for the cache.
    ANNULET_DATANODE__UNSHARDED_MAXMEMORY_POLICY: noeviction

services:
  etcd-1:
    <<: *etcd
    command: --name etcd-1 --initial-advertise-peer-urls http://etcd-1:2380 --advertise-client-urls http://etcd-1:2379
    networks: {etcd: {aliases: [machine-1]}}
    volumes: ["etcd-1:/var/lib/etcd"]

  namenode-1:
    <<: *namenode
    command: namenode --host machine-1 --announce namenode-1:7000 --etcd machine-1:2379
    ports: ["127.0.0.1:7100:7100"]

  datanode-1:
    <<: *datanode
    command: datanode --host machine-1 --id datanode-1 --announce datanode-1
    ports: ["127.0.0.1:7001:7001"]
    volumes: ["datanode-1:/var/lib/annulet"]

  etcd-2:
    <<: *etcd
    command: --name etcd-2 --initial-advertise-peer-urls http://etcd-2:2380 --advertise-client-urls http://etcd-2:2379
    networks: {etcd: {aliases: [machine-2]}}
    volumes: ["etcd-2:/var/lib/etcd"]

  namenode-2:
    <<: *namenode
    command: namenode --host machine-2 --announce namenode-2:7000 --etcd machine-2:2379
    ports: ["127.0.0.1:7110:7100"]

  datanode-2:
    <<: *datanode
    command: datanode --host machine-2 --id datanode-2 --announce datanode-2
    ports: ["127.0.0.1:7002:7001"]
    volumes: ["datanode-2:/var/lib/annulet"]

  etcd-3:
    <<: *etcd
    command: --name etcd-3 --initial-advertise-peer-urls http://etcd-3:2380 --advertise-client-urls http://etcd-3:2379
    networks: {etcd: {aliases: [machine-3]}}
    volumes: ["etcd-3:/var/lib/etcd"]

  namenode-3:
    <<: *namenode
    command: namenode --host machine-3 --announce namenode-3:7000 --etcd machine-3:2379
    ports: ["127.0.0.1:7120:7100"]

  datanode-3:
    <<: *datanode
    command: datanode --host machine-3 --id datanode-3 --announce datanode-3
    ports: ["127.0.0.1:7003:7001"]
    volumes: ["datanode-3:/var/lib/annulet"]

networks:
  # This etcd asks for no credentials, so no other containers than the NameNodes may join its network.
  etcd:
    internal: true

volumes:
  etcd-1:
  etcd-2:
  etcd-3:
  datanode-1:
  datanode-2:
  datanode-3:
