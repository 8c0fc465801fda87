# Alerts for one Ordain cluster, scraped as the job `ordain`.
# `critical` wakes somebody; `warning` waits for the morning.
groups:
  - name: ordain
    rules:
      - alert: OrdainDoesNotOrder
        expr: max by (job) (ordain_orders{job="ordain"}) == 0
        for: 10s
        labels:
          severity: critical
        annotations:
          summary: No server that can be scraped takes requests.
          description: Run `ordain status --config FILE --check`. It names who is missing and what to do.
      - alert: OrdainNotScraped
        expr: max by (job) (up{job="ordain"}) == 0
        for: 10s
        labels:
          severity: critical
        annotations:
          summary: No server can be scraped, so it is not known whether the cluster orders.
          description: Run `ordain status --config FILE --check`. If it orders, look at the metrics ports.
      - alert: OrdainOrderLost
        expr: ordain_state{job="ordain", state="lost"} == 1
        labels:
          severity: critical
        annotations:
          summary: Server {{ $labels.server }} says that the memory of its instance is lost.
          description: Stop nothing yet. `ordain status` says whether that holds for this server alone.
      - alert: OrdainServerDown
        expr: up{job="ordain"} == 0
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: The server at {{ $labels.instance }} cannot be scraped.
          description: It may well be running. `ordain status` says whether it is; stop no other server meanwhile.
      - alert: OrdainNotRedundant
        expr: ordain_safe_to_stop{job="ordain"} == 0 and ordain_servers{job="ordain"} > 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Server {{ $labels.server }} says that no server may be stopped now.
          description: Another one is missing, slow or catches up. `ordain status` says which.
      - alert: OrdainOneWayLink
        expr: ordain_peer_silence_seconds{job="ordain"} < 1 and ordain_peer_deafness_seconds{job="ordain"} > 1
        for: 10s
        labels:
          severity: warning
        annotations:
          summary: Server {{ $labels.peer }} is heard by server {{ $labels.server }} and does not hear it.
          description: Look at firewalls and routes to server {{ $labels.peer }}, and whether it lacks processor time.
      - alert: OrdainClockNotTrusted
        expr: ordain_clock_trusted{job="ordain"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Cluster time is not trusted at server {{ $labels.server }}.
          description: The order is right, but a silent server is waited for twice as long. The log says why.
      - alert: OrdainRefuses
        expr: |
          sum by (job, server) (rate(ordain_refused_total{job="ordain"}[1m]))
            + sum by (job, server) (rate(ordain_turned_away_total{job="ordain"}[1m]))
            > 10 + 0.01 * sum by (job, server) (rate(ordain_stamped_total{job="ordain"}[1m]))
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Server {{ $labels.server }} refuses {{ $value | humanize }} requests a second.
          description: The log of that server says why, and what to do.
      - alert: OrdainDropsDatagrams
        expr: rate(ordain_kernel_drops_total{job="ordain"}[1m]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The kernel drops datagrams for server {{ $labels.server }}.
          description: Raise net.core.rmem_max and engine.socket_buffer, or give the server more processor time.
      - alert: OrdainChangesOften
        expr: increase(ordain_epochs_total{job="ordain"}[10m]) > 10
        labels:
          severity: warning
        annotations:
          summary: The configuration changed {{ $value | humanize }} times in ten minutes.
          description: A server falls silent again and again. `ordain top`, pane `epochs`, says when and why.
      - alert: OrdainParticipantIdsNearLimit
        expr: |
          max by (job) (
            ordain_participant_ids_used{job="ordain"} / ordain_participant_ids_limit{job="ordain"}
          ) >= 0.8
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Clients use {{ $value | humanizePercentage }} of the participant ids.
          description: Raise ledger.participants, before requests are refused.
      - alert: OrdainPrincipalIdsNearLimit
        expr: |
          max by (job) (
            ordain_principal_ids_used{job="ordain"} / ordain_principal_ids_limit{job="ordain"}
          ) >= 0.8
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: One principal uses {{ $value | humanizePercentage }} of its participant ids.
          description: Raise ledger.participants or ledger.participants_share, before requests are refused.
      - alert: OrdainSessionsNearLimit
        expr: |
          max by (job) (
            ordain_sessions_used{job="ordain"} / ordain_sessions_limit{job="ordain"}
          ) >= 0.8
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Clients use {{ $value | humanizePercentage }} of the sessions.
          description: Raise ledger.sessions, before requests are refused.
      - alert: OrdainPrincipalSessionsNearLimit
        expr: |
          max by (job) (
            ordain_principal_sessions_used{job="ordain"} / ordain_principal_sessions_limit{job="ordain"}
          ) >= 0.8
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: One principal uses {{ $value | humanizePercentage }} of its sessions.
          description: Raise ledger.sessions_per_key, before requests are refused.
      - alert: OrdainRetentionShort
        # 0 means that no record was dropped yet.
        expr: |
          min by (job) (
            0 < ordain_retention_seconds{job="ordain"} < 2 * ordain_retention_least_seconds{job="ordain"}
          )
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Records are kept for only {{ $value | humanize }} s.
          description: Raise ledger.retain_entries and ledger.retain_parts. Below 10 s, late retries are refused.
      - alert: OrdainDiskStalls
        expr: ordain_stats_file_age_seconds{job="ordain"} > 2
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: The disk of server {{ $labels.server }} takes no writes.
          description: The order does not need it. Keep the server running, and look at the disk.
      - alert: OrdainSecondProcess
        expr: max by (job, peer, address) (ordain_second_process{job="ordain"}) == 1
        for: 10s
        labels:
          severity: warning
        annotations:
          summary: A second process at {{ $labels.address }} claims to be server {{ $labels.peer }}.
          description: It is kept out. Give it an id of its own, or a key of its own if it is of another cluster.
      - alert: OrdainInstancesDiffer
        # A server that has no instance yet shows zeros.
        expr: |
          count by (job) (
            count by (job, order_instance) (ordain_info{job="ordain", order_instance!="0000000000000000"})
          ) > 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The servers belong to {{ $value }} instances of the order.
          description: Stop nothing yet. One may be of another cluster; `ordain status` and `ordain_info` say which.
