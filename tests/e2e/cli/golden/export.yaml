settings:
  limits.peers: 8000
  rebalance.mode: "off"
  retention.history: 90d
namespaces:
  carts:
    cutBits: 16
    key:
    - path:2
    - header:x-cart
    lease: 30s
    readersMax: 2
    reads:
    - GET
    service: carts
    streams:
    - GET:/poll
  orders:
    approvals: operator
    band: 10%
    handOff: overlap
    healthyCopiesMin: 2
    maxMoved: 2.5%
    movesMax: 4
    ownership: affinity
    planMoves: 5
    rebalance: "off"
    region: "no"
    replicas: 2
    selector: tier!=test, gpu
    service: orders
    shardRest: 0s
    shards: 4
    step: 1m30s
    strategy: locality
    trigger: 30%
    window: Mon-Fri 22:00-06:00
clusters:
  eu:
    region: eu-west
    priority: 0
    fencing: manual
    replicationEndpoints: []
    owners:
    - sre
    annotations:
      rack: "007"
