# Sets every supported key, each to a value that is not its default.
services:
  app:
    image: app
    build:
      context: ./app
      dockerfile: Other
      args: {A: b}
      labels: {a: b}
      tags: [app:2]
      target: last
      network: none
      no_cache: true
      no_cache_filter: [last]
      shm_size: 1g
      pull: true
      ssh: [default]
      extra_hosts: [a=10.0.0.1]
      platforms: [linux/arm64]
      additional_contexts: {more: ./more}
      secrets: [{source: key, target: other}]
    command: [b]
    entrypoint: [a]
    environment: {A: b}
    working_dir: /a
    tty: true
    stdin_open: true
    user: "1"
    group_add: ["2"]
    cap_add: [NET_ADMIN]
    cap_drop: [ALL]
    security_opt: [no-new-privileges]
    sysctls: {net.ipv4.tcp_syncookies: 0}
    hostname: host
    domainname: example.test
    container_name: own
    extra_hosts: [a=10.0.0.1]
    links: ["worker:store"]
    external_links: [other]
    volumes_from: ["container:other"]
    labels: {a: b}
    annotations: {c: d}
    cpus: 1
    mem_limit: 1g
    mem_reservation: 1m
    memswap_limit: 2g
    mem_swappiness: 1
    shm_size: 1m
    tmpfs: ["/run:size=1m"]
    stop_grace_period: 1s
    stop_signal: SIGINT
    restart: always
    init: true
    expose: ["81"]
    ipc: host
    pid: host
    uts: host
    userns_mode: host
    cgroup: host
    cgroup_parent: a
    runtime: nvidia
    isolation: default
    dns: [10.0.0.1]
    dns_opt: [a]
    dns_search: [a]
    cpuset: "0"
    cpu_shares: 2
    cpu_quota: 1000
    cpu_period: 1000
    cpu_count: 1
    cpu_percent: 1
    cpu_rt_period: 1
    cpu_rt_runtime: 1
    pids_limit: 1
    oom_score_adj: 1
    oom_kill_disable: true
    storage_opt: {size: 1g}
    device_cgroup_rules: ["c 1:3 r"]
    ulimits: {nofile: 9}
    devices: [{source: /dev/a, target: /dev/b, permissions: r}]
    gpus: &gpus
      - {driver: nvidia, count: 1, device_ids: [a, b], capabilities: [compute], options: {a: b}}
      - {count: 3, capabilities: [gpu, amd]}
    logging: {driver: local, options: {tag: a}}
    healthcheck: {test: a, interval: 1s, timeout: 1s, retries: 1, start_period: 1s, start_interval: 1s}
    depends_on: {db: {condition: service_completed_successfully, restart: true, required: false}}
    pre_start:
      - {image: h, entrypoint: [h], command: [h], user: "7", working_dir: /h, environment: {H: h}}
    post_start: [&hook {command: [a], user: a, working_dir: /a, privileged: true, environment: {A: b}}]
    pre_stop: [*hook]
    ports: [{target: 80, published: "8080", protocol: udp, app_protocol: dns}, "127.0.0.1:90:90"]
    networks:
      back: {}
      front:
        aliases: [alias]
        ipv4_address: 10.0.0.2
        ipv6_address: "fd00::2"
        link_local_ips: [169.254.0.2]
        mac_address: "02:00:00:00:00:01"
        interface_name: a
        driver_opts: {a: b}
        priority: 1
        gw_priority: 1
    volumes:
      - {type: volume, source: data, target: /a, read_only: true, volume: {subpath: a, nocopy: true, labels: {a: b}}}
      - {type: tmpfs, target: /b, tmpfs: {size: 1m, mode: 0700}}
      - {type: bind, source: /c, target: /c, bind: {create_host_path: false, propagation: shared, recursive: disabled}}
      - theirs:/d
    secrets: [{source: token, target: other, uid: "1", gid: "1", mode: 0400}, key]
    configs: [{source: text, target: /other, uid: "1", gid: "1", mode: 0400}, file, variable]
  db:
    read_only: true
    image: db
    pull_policy: always
    privileged: true
    pre_start: [{privileged: false}]
    network_mode: none
    healthcheck: {test: a, disable: true}
  worker:
    build: {dockerfile_inline: FROM a}
    platform: linux/amd64
    attach: false
    mac_address: "02:00:00:00:00:02"
    networks: [back]
    deploy:
      replicas: 2
      restart_policy: {condition: on-failure, max_attempts: 2}
      resources:
        limits: {cpus: 2, memory: 1g, pids: 1}
        reservations: {cpus: 1, memory: 1m, devices: *gpus}
  scaled:
    image: app
    scale: 2
    networks: [theirs]
  swarm:
    image: app
    secrets: [theirs]
  swarm2:
    image: app
    configs: [theirs]
networks:
  front:
    name: other
    driver: bridge
    driver_opts: {a: b}
    labels: {a: b}
    attachable: true
    enable_ipv4: true
    enable_ipv6: true
    ipam:
      driver: other
      options: {a: b}
      config: [{subnet: 10.0.0.0/24, gateway: 10.0.0.9, ip_range: 10.0.0.0/25, aux_addresses: {a: 10.0.0.8}}]
  back: {internal: true}
  theirs: {external: true}
volumes:
  data: {name: other, driver: local, driver_opts: {a: b}, labels: {a: b}}
  theirs: {external: true, name: external}
secrets:
  key: {file: key}
  token: {environment: A}
  theirs: {external: true, name: external}
configs:
  file: {file: key}
  text: {content: a}
  variable: {environment: A}
  theirs: {external: true, name: external}
