# Three nodes on one host; with `--profile monitoring` also Prometheus and Grafana. See docs/operate/deploy.md.
#
# The nodes are replicas of one service and share a volume. Each takes a free folder in it, which has the
# node's identity. So you can run any number of them, and recreate them with other addresses.
services:
  node:
    image: ${PYTASKS_IMAGE:-pytasks}
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    environment:
      # From .env. Compose mounts secret files with their owner and mode on the host, so either the node
      # could not read one, or everyone could. Tasks do not see this variable.
      PYTASKS_SECRET: ${PYTASKS_SECRET:-}
      PYTASKS_BOOTSTRAP_EXPECT: 3 # the first three nodes create the cluster together
      PYTASKS_JOIN: node:7946 # resolves to the addresses of all replicas
      PYTASKS_DRAIN_TIMEOUT: 30s
      PYTASKS_ANONYMOUS: ${PYTASKS_ANONYMOUS:-read} # no token needed. Set this to none if other machines can reach the ports
      # Settings of the Python implementation, from .env or the shell; see docs/operate/deploy.md.
      FRONTEND_URL: ${FRONTEND_URL:-}
      JWT_PRIVATE_PEM: ${JWT_PRIVATE_PEM:-}
      JWT_PUBLIC_PEM: ${JWT_PUBLIC_PEM:-}
      USE_JWT_EXPIRE: ${USE_JWT_EXPIRE:-}
      JWT_EXPIRE_SEC: ${JWT_EXPIRE_SEC:-}
      pytasks_taskpacks_manager_INSTALL_PACKAGES: ${pytasks_taskpacks_manager_INSTALL_PACKAGES:-}
      PYTASKS_INDEX: ${PYTASKS_INDEX:-} # URL of the index that lists these packs
    deploy:
      replicas: 3
    ports:
      - ${PYTASKS_PORTS:-127.0.0.1:8080-8089}:8080 # each replica takes a free port
    volumes:
      - data:/data
    healthcheck:
      test: ["CMD", "pytasks", "node", "health", "--ready"]
      interval: 5s
      timeout: 6s
      start_period: 30s
    restart: unless-stopped
    stop_grace_period: 90s # PYTASKS_DRAIN_TIMEOUT, plus time to shut down
    init: true # cleans up processes left behind by tasks
    read_only: true
    tmpfs: /tmp
    shm_size: 1gb # the default of 64 MiB is too small for PyTorch's data loaders
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]

  prometheus:
    image: prom/prometheus:v3.5.0
    profiles: [monitoring]
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus:/prometheus
    secrets: [prometheus_password]
    ports:
      - ${PROMETHEUS_PORT:-127.0.0.1:9090}:9090
    restart: unless-stopped

  grafana:
    image: grafana/grafana:12.1.0
    profiles: [monitoring]
    environment:
      GF_SECURITY_DISABLE_INITIAL_ADMIN_CREATION: "true" # no admin with a well-known password
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
    volumes:
      - ./grafana/provisioning:/etc/grafana/provisioning:ro
      - ./grafana/dashboard.json:/var/lib/grafana/dashboards/dashboard.json:ro
      - grafana:/var/lib/grafana
    ports:
      - ${GRAFANA_PORT:-127.0.0.1:3000}:3000
    restart: unless-stopped

secrets:
  prometheus_password:
    file: ./prometheus.password

volumes:
  data:
  prometheus:
  grafana:
