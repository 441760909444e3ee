# Redis, three nodes and a gateway, each in a container: docs/operations/deployment.md.
#
#   docker compose up --build     then http://localhost:5000
#
# To add Prometheus (http://localhost:9090), Grafana (:3000) and Jaeger (:16686):
#
#   OTEL_EXPORTER_OTLP_ENDPOINT=http://jaeger:4318 docker compose --profile observability up --build
name: taskmesh

x-taskmesh: &taskmesh
  image: taskmesh
  pull_policy: never
  restart: unless-stopped
  # Must exceed worker.stopGraceMs plus the time that a node needs to shut down.
  stop_grace_period: 30s
  depends_on:
    image:
      condition: service_started
    redis:
      condition: service_healthy
  read_only: true
  tmpfs: /tmp
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-settings: &settings
  REDIS_URL: redis://redis:6379
  # No TLS on the containers' private network. deploy/compose/tls.yaml enables it.
  TASKMESH_TLS_INSECURE: "true"
  # Empty: no traces.
  OTEL_EXPORTER_OTLP_ENDPOINT: ${OTEL_EXPORTER_OTLP_ENDPOINT:-}

x-node: &node
  <<: *settings
  NODE_OPTIONS: --max-old-space-size=512
  # Listen on all interfaces. Each node sets its advertised name below.
  TASKMESH_NODES_HOST: 0.0.0.0
  TASKMESH_METRICS_HOST: 0.0.0.0
  TASKMESH_METRICS_PORT: 9464

services:
  # Builds the image and runs no container. Compose builds services in parallel, and two builds of one image name can
  # fail with "already exists".
  image:
    build: .
    image: taskmesh
    pull_policy: never
    deploy: { replicas: 0 }

  redis:
    image: redis:7.4-bookworm
    command: redis-server --appendonly yes --maxmemory-policy noeviction
    restart: unless-stopped
    volumes: ["redis:/data"]
    healthcheck:
      test: redis-cli ping | grep -q PONG
      interval: 10s
      start_period: 30s
      start_interval: 500ms

  n1:
    <<: *taskmesh
    command: node --id n1
    environment: { <<: *node, TASKMESH_NODES_ADVERTISE_HOST: n1 }
    ports: ["127.0.0.1:50051:50051"]
    volumes: ["n1:/data"]

  n2:
    <<: *taskmesh
    command: node --id n2
    environment: { <<: *node, TASKMESH_NODES_ADVERTISE_HOST: n2 }
    ports: ["127.0.0.1:50052:50051"]
    volumes: ["n2:/data"]

  n3:
    <<: *taskmesh
    command: node --id n3
    environment: { <<: *node, TASKMESH_NODES_ADVERTISE_HOST: n3 }
    ports: ["127.0.0.1:50053:50051"]
    volumes: ["n3:/data"]

  gateway:
    <<: *taskmesh
    command: gateway
    environment: { <<: *settings, TASKMESH_GATEWAY_HOST: 0.0.0.0 }
    # There is no authentication, so publish the port on loopback only.
    ports: ["127.0.0.1:5000:5000"]

  prometheus:
    profiles: [observability]
    image: prom/prometheus:v3.2.1
    restart: unless-stopped
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./deploy/compose/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./deploy/prometheus/taskmesh.rules.yml:/etc/prometheus/taskmesh.rules.yml:ro
      - prometheus:/prometheus

  grafana:
    profiles: [observability]
    image: grafana/grafana:11.5.2
    restart: unless-stopped
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /dashboards/taskmesh.json
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - ./deploy/grafana/provisioning:/etc/grafana/provisioning:ro
      - ./deploy/grafana/taskmesh.json:/dashboards/taskmesh.json:ro

  jaeger:
    profiles: [observability]
    image: jaegertracing/jaeger:2.3.0
    restart: unless-stopped
    ports: ["127.0.0.1:16686:16686"]

volumes:
  redis:
  n1:
  n2:
  n3:
  prometheus:
