# Alert rules for FlockMQ. Add this file to `rule_files` of Prometheus, and scrape the nodes in a job named flockmq.
#
# Targets with the same labels, apart from `instance`, count as one cluster. With several clusters, give each one's
# targets a label such as `cluster`.

groups:
  - name: flockmq-cluster
    rules:
      - alert: FlockmqNodeDown
        expr: up{job="flockmq"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.instance }} is not responding.
          remedy: >-
            Restart the node. If it is permanently gone, run `flockmq cluster forget NODE`.

      - alert: FlockmqPeerMissing
        expr: max without (instance) (flockmq_cluster_partition_suspected) == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: >-
            A node is unreachable and did not shut down cleanly.
          remedy: >-
            `flockmq cluster status` shows which node. Restart it, repair the network, or forget the node.

      - alert: FlockmqPartition
        # Prometheus reaches more nodes than any single node does.
        expr: |
          max without (instance) (flockmq_cluster_peers{state="down"}) > 0
          and ignoring (state)
          count without (instance) (flockmq_connections)
            > 1 + max without (instance, state) (flockmq_cluster_peers{state="live"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            Running nodes cannot reach each other, so their clients do not get each other's messages.
          remedy: >-
            Allow TCP and UDP between the cluster ports. `flockmq cluster status` shows each node's view.

      - alert: FlockmqLinkBlocked
        expr: flockmq_cluster_disagreements > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} reaches a peer over only one of gossip and the cluster link ({{ $labels.kind }}).
          remedy: >-
            For no_gossip allow UDP between the cluster ports; for no_link allow TCP and check cluster.advertise.

      - alert: FlockmqRoutesLag
        expr: flockmq_cluster_route_lag > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            The routes of {{ $labels.peer }} are out of sync on {{ $labels.instance }}.
          remedy: >-
            Check the link between the two nodes with `flockmq cluster status`.

      - alert: FlockmqCopiesMissing
        expr: flockmq_session_copies < flockmq_session_copies_wanted
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            The sessions of {{ $labels.instance }} have fewer replicas than sessions.copies requires.
          remedy: >-
            Start or add a node, free disk space on the peers, or raise their sessions.max_copy_bytes.

      - alert: FlockmqNodeForgotten
        expr: flockmq_cluster_forgotten == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            The cluster has forgotten {{ $labels.instance }}, which now serves only its own clients.
          remedy: >-
            Restart the node.

      - alert: FlockmqPeersRejected
        expr: increase(flockmq_cluster_rejected_total[2m]) > 0
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} keeps rejecting traffic on its cluster port ({{ $labels.reason }}).
          remedy: >-
            Give all nodes the same secret, CA and cluster name. For mesh_version, upgrade the older node.

      - alert: FlockmqTakeoversTimeOut
        expr: increase(flockmq_takeovers_failed_total{reason="timeout"}[2m]) > 0
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: >-
            Session takeovers on {{ $labels.instance }} time out waiting for a peer.
          remedy: >-
            Find the overloaded node or link, or raise cluster.session_timeout.

      - alert: FlockmqRetainedRefused
        expr: increase(flockmq_retained_refused_total[2m]) > 0
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} has reached its retained message limit, so new subscribers miss some from its peers.
          remedy: >-
            Use the same [retained] limits on all nodes.

      - alert: FlockmqWillsUnprotected
        expr: increase(flockmq_held_will_ends_total{reason="refused"}[2m]) > 0
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} has reached its limit for Will replicas, so some Wills are lost if their node fails.
          remedy: >-
            Raise cluster.max_held_will_bytes.

      - alert: FlockmqRaftNoLease
        expr: flockmq_raft_lease == 0 and (flockmq_raft_term > 0 or flockmq_raft_leases_lost_total > 0)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.instance }} has no Raft lease and refuses clients.
          remedy: >-
            Restore a majority of the voters. `flockmq cluster raft status` gives the reason.

  - name: flockmq-node
    rules:
      - alert: FlockmqStorageFailing
        expr: flockmq_storage_failing == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: >-
            The disk of {{ $labels.instance }} is full or failing, and messages that must be stored are refused.
          remedy: >-
            Free space or repair the disk. The node recovers automatically.

      - alert: FlockmqMessagesLost
        expr: |
          increase(
            flockmq_messages_dropped_total{reason!~"offline|expired|session_ended|doubled|not_authorized|topic_refused|out_of_date|bridge_rejected"}[2m]
          ) > 0
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} is dropping messages ({{ $labels.reason }}).
          remedy: >-
            The manual's page on alarms explains the reason. For queue_full, `flockmq sessions` shows the full queues; raise mqtt.max_queue or
            speed up the client.

      - alert: FlockmqDeadLetters
        expr: flockmq_bridge_dead_letters > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            The bridge {{ $labels.bridge }} has dead letters on {{ $labels.instance }}.
          remedy: >-
            `flockmq bridges failed NAME` shows their errors. Retry or purge them.

      - alert: FlockmqPublishersThrottled
        expr: rate(flockmq_throttled_seconds_total[2m]) > 0.5
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} is throttling publishers, so their messages arrive late.
          remedy: >-
            flockmq_throttled_total has the reason: raise the rate limit, or relieve the slow peer or disk.

      - alert: FlockmqClientsTurnedAway
        expr: |
          increase(
            flockmq_connections_refused_total{reason=~"ServerBusy|connections_max|handshakes_max|accept_error"}[2m]
          ) > 0
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} is refusing new connections because of a limit ({{ $labels.reason }}).
          remedy: >-
            Add a node, block the source, or raise max_connections, max_handshakes or max_connect_rate of the
            listener.

      - alert: FlockmqLoginsRefused
        expr: increase(flockmq_connections_refused_total{reason=~"BadUserNameOrPassword|NotAuthorized"}[2m]) > 10
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} keeps rejecting MQTT logins.
          remedy: >-
            The log lists the clients and their addresses. Correct their credentials, or ban them.

      - alert: FlockmqHttpLoginsRefused
        expr: increase(flockmq_http_logins_refused_total{reason!="missing"}[2m]) > 10
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} keeps rejecting logins on its HTTP port.
          remedy: >-
            Correct the caller's password or token, or block its address.

      - alert: FlockmqCertificateExpiring
        expr: flockmq_tls_certificate_days_left < 14
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.file }} on {{ $labels.instance }} has {{ $value | printf "%.0f" }} days left.
          remedy: >-
            Replace the certificate file. The node loads it without a restart.

      - alert: FlockmqTlsFilesBroken
        expr: flockmq_tls_files_broken == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} cannot use the new TLS files of {{ $labels.server }} and keeps the old ones.
          remedy: >-
            Repair the file named in the log before the node restarts.

      - alert: FlockmqAuthSourceDown
        expr: flockmq_auth_source_up == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.instance }} cannot reach the auth source {{ $labels.source }}.
          remedy: >-
            Restore the source. `flockmq auth status` shows the cause.

      - alert: FlockmqLedgerUnbalanced
        expr: flockmq_ledger_difference != 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.instance }} has deliveries that are unaccounted for in {{ $labels.place }}.
          remedy: >-
            This is a bug. Please report it with the output of `flockmq ledger`.

      - alert: FlockmqRouteTablesDiffered
        expr: flockmq_cluster_repairs_total{reason="digest"} > 0
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} has repaired a route table that differed from its owner's.
          remedy: >-
            This is a bug. Please report it with the log. Restarting the node clears the alert.

  # Every alarm of `flockmq alarms` becomes an alert, unless a rule above has the same condition.
  - name: flockmq-alarms
    rules:
      - alert: FlockmqCriticalAlarm
        expr: |
          max without (instance) (
            flockmq_alarm{severity="critical", name!~"auth_source_down|ledger_difference|raft_no_quorum"}
          )
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.node }} has raised the alarm {{ $labels.name }} {{ $labels.subject }}.
          remedy: >-
            `flockmq alarms` gives the cause and the remedy.

      - alert: FlockmqWarningAlarm
        expr: max without (instance) (flockmq_alarm{severity="warning", name!~"copies_below|bridge_dead_letters"})
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.node }} has raised the alarm {{ $labels.name }} {{ $labels.subject }}.
          remedy: >-
            `flockmq alarms` gives the cause and the remedy.
