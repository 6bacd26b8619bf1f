# A NameNode and three DataNodes on one machine, with one replica of each key. How to start it: docs/install.md
name: annulet

x-service: &service
  image: ${ANNULET_IMAGE:-localhost/annulet}
  restart: unless-stopped
  stop_grace_period: 45s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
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

x-datanode: &datanode
  <<: *service
  depends_on: [namenode]
  environment:
    ANNULET_SECRET: &secret ${ANNULET_SECRET:?set it in config/.env, see docs/install.md}
    ANNULET_NAMENODE: namenode:7000
    ANNULET_DATANODE__REQUIREPASS: ${ANNULET_PASSWORD:?set it in config/.env, see docs/install.md}
    ANNULET_DATANODE__LISTEN: 0.0.0.0:7001
    ANNULET_DATANODE__METRICS_LISTEN: 0.0.0.0:7500
    ANNULET_DATANODE__DATA_DIR: /var/lib/annulet
    # With "auto", each container would claim 70 % of the machine.
    ANNULET_DATANODE__MAXMEMORY: ${ANNULET_MAXMEMORY:-512mb}

services:
  namenode:
    <<: *service
    command: namenode --listen 0.0.0.0:7000 --replicas 1
    environment:
      ANNULET_SECRET: *secret
      ANNULET_NAMENODE__METRICS_LISTEN: 0.0.0.0:7500
      ANNULET_NAMENODE__DASHBOARD_LISTEN: 0.0.0.0:7100
      ANNULET_NAMENODE__DASHBOARD_PASSWORD: ${ANNULET_DASHBOARD_PASSWORD:?set it in config/.env, see docs/install.md}
    ports: ["127.0.0.1:7100:7100"]
    volumes: ["namenode:/var/lib/annulet"]

  datanode-1:
    <<: *datanode
    command: datanode --id datanode-1 --announce datanode-1
    ports: ["127.0.0.1:7001:7001", "127.0.0.1:7401:7401"]
    volumes: ["datanode-1:/var/lib/annulet"]

  datanode-2:
    <<: *datanode
    command: datanode --id datanode-2 --announce datanode-2
    ports: ["127.0.0.1:7002:7001", "127.0.0.1:7402:7401"]
    volumes: ["datanode-2:/var/lib/annulet"]

  datanode-3:
    <<: *datanode
    command: datanode --id datanode-3 --announce datanode-3
    ports: ["127.0.0.1:7003:7001", "127.0.0.1:7403:7401"]
    volumes: ["datanode-3:/var/lib/annulet"]

volumes:
  namenode:
  datanode-1:
  datanode-2:
  datanode-3:
