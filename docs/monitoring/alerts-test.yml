# Tests of the alerts: `promtool test rules alerts-test.yml`.
rule_files:
  - alerts.yml
evaluation_interval: 5s
tests:
  - interval: 1m
    input_series:
      - {series: 'ordain_rolled_back_from{job="ordain", server="2"}', values: 0 0 50 50}
    alert_rule_test:
      - {eval_time: 1m, alertname: OrdainOrderLost}
      - eval_time: 3m
        alertname: OrdainOrderLost
        exp_alerts:
          - exp_labels: {severity: critical, cause: rolled_back, job: ordain, server: "2"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainorderlost
              summary: A client of server 2 has seen a transaction that the cluster no longer has.
              description: Do not stop any server yet. Run `ordain status`, and follow the runbook to recover.
  - name: a healthy cluster raises nothing
    interval: 5s
    input_series:
      - {series: 'up{job="ordain",instance="a"}', values: "1x60"}
      - {series: 'ordain_orders{job="ordain",instance="a",server="1"}', values: "1x60"}
      - {series: 'ordain_servers{job="ordain",instance="a",server="1"}', values: "3x60"}
      - {series: 'ordain_safe_to_stop{job="ordain",instance="a",server="1"}', values: "1x60"}
      - {series: 'ordain_clock_trusted{job="ordain",instance="a",server="1"}', values: "1x60"}
      - {series: 'ordain_state{job="ordain",instance="a",server="1",state="lost"}', values: "0x60"}
      - {series: 'ordain_stamped_total{job="ordain",instance="a",server="1"}', values: "0+5000x60"}
      - {series: 'ordain_refused_total{job="ordain",instance="a",server="1",reason="overloaded"}', values: "0+40x60"}
      - {series: 'ordain_turned_away_total{job="ordain",instance="a",server="1",reason="overloaded"}', values: "0x60"}
    alert_rule_test:
      - {eval_time: 4m, alertname: OrdainDoesNotOrder}
      - {eval_time: 4m, alertname: OrdainOrderLost}
      - {eval_time: 4m, alertname: OrdainNotRedundant}
      - {eval_time: 4m, alertname: OrdainClockFault}
      - {eval_time: 4m, alertname: OrdainRejectsTraffic}

  - name: one wall clock is wrong, and later cluster time is
    interval: 1m
    input_series:
      - {series: 'ordain_clock_offset_seconds{job="ordain",server="1"}', values: "-90x4 6x4"}
      - {series: 'ordain_clock_majority_offset_seconds{job="ordain",server="1"}', values: "0x4 6x4"}
    alert_rule_test:
      - eval_time: 3m
        alertname: OrdainClockFault
        exp_alerts:
          - exp_labels: {severity: warning, cause: wall_clock, job: ordain, server: "1"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainclockfault
              summary: The wall clock of server 1 is off by more than a second.
              description: >-
                The order is still correct. Check the hosts' time service, `ordain status` and the server's log.
      - eval_time: 8m
        alertname: OrdainClockFault
        exp_alerts:
          - exp_labels: {severity: warning, cause: cluster_time, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainclockfault
              summary: Cluster time or the timestamps differ from most hosts' wall clocks by more than a second.
              description: >-
                The order is still correct. Check the hosts' time service, `ordain status` and the server's log.

  - name: two of three servers die
    interval: 5s
    input_series:
      - {series: 'up{job="ordain",instance="a"}', values: "1x60"}
      - {series: 'up{job="ordain",instance="b"}', values: "1x6 0x54"}
      - {series: 'up{job="ordain",instance="c"}', values: "1x6 0x54"}
      - {series: 'ordain_orders{job="ordain",instance="a",server="1"}', values: "1x6 0x54"}
      - {series: 'ordain_orders{job="ordain",instance="b",server="2"}', values: "1x6 stale"}
    alert_rule_test:
      - {eval_time: 20s, alertname: OrdainDoesNotOrder}
      - eval_time: 2m
        alertname: OrdainDoesNotOrder
        exp_alerts:
          - exp_labels: {severity: critical, cause: outage, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaindoesnotorder
              summary: None of the scraped servers accepts requests.
              description: >-
                Run `ordain status --check`, which names the cause and the fix. If it passes, check the metrics ports.
      - eval_time: 2m
        alertname: OrdainNotRedundant
        exp_alerts:
          - exp_labels: {severity: warning, cause: server_down, job: ordain, instance: b}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainnotredundant
              summary: The server at b cannot be scraped.
              description: >-
                Bring back the servers that `ordain status` names. Do not stop another server, and do not run `ordain
                new-instance`.
          - exp_labels: {severity: warning, cause: server_down, job: ordain, instance: c}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainnotredundant
              summary: The server at c cannot be scraped.
              description: >-
                Bring back the servers that `ordain status` names. Do not stop another server, and do not run `ordain
                new-instance`.

  - name: no server can be scraped
    interval: 5s
    input_series:
      - {series: 'up{job="ordain",instance="a"}', values: "0x60"}
    alert_rule_test:
      - eval_time: 1m
        alertname: OrdainDoesNotOrder
        exp_alerts:
          - exp_labels: {severity: critical, cause: not_scraped, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaindoesnotorder
              summary: No server can be scraped, so the state of the cluster is unknown.
              description: >-
                Run `ordain status --check`, which names the cause and the fix. If it passes, check the metrics ports.

  - name: a link works one way, a clock is off, requests are refused, datagrams are dropped, servers come and go
    interval: 5s
    input_series:
      - {series: 'ordain_peer_silence_seconds{job="ordain",server="1",peer="2"}', values: "0.1x150"}
      - {series: 'ordain_peer_deafness_seconds{job="ordain",server="1",peer="2"}', values: "2+5x150"}
      - {series: 'ordain_peer_silence_seconds{job="ordain",server="1",peer="3"}', values: "0.1x150"}
      - {series: 'ordain_peer_deafness_seconds{job="ordain",server="1",peer="3"}', values: "0.1x150"}
      - {series: 'ordain_clock_trusted{job="ordain",server="1"}', values: "0x150"}
      - {series: 'ordain_servers{job="ordain",server="1"}', values: "3x150"}
      - {series: 'ordain_safe_to_stop{job="ordain",server="1"}', values: "0x150"}
      - {series: 'ordain_state{job="ordain",server="1",state="lost"}', values: "1x150"}
      - {series: 'ordain_stamped_total{job="ordain",server="1"}', values: "0+5000x150"}
      - {series: 'ordain_refused_total{job="ordain",server="1",reason="overloaded"}', values: "0+500x150"}
      - {series: 'ordain_turned_away_total{job="ordain",server="1",reason="overloaded"}', values: "0x150"}
      - {series: 'ordain_kernel_drops_total{job="ordain",server="1"}', values: "0+5x150"}
      - {series: 'ordain_epochs_total{job="ordain",server="1"}', values: "0+1x150"}
    alert_rule_test:
      - eval_time: 11m
        alertname: OrdainNetworkFault
        exp_alerts:
          - exp_labels: {severity: warning, cause: one_way_link, job: ordain, server: "1", peer: "2"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainnetworkfault
              summary: Datagrams from server 1 do not reach server 2.
              description: Check the firewalls and routes between the hosts. The server's log may name the cause.
      - eval_time: 11m
        alertname: OrdainClockFault
        exp_alerts:
          - exp_labels: {severity: warning, cause: not_trusted, job: ordain, server: "1"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainclockfault
              summary: Cluster time is not trusted at server 1.
              description: >-
                The order is still correct. Check the hosts' time service, `ordain status` and the server's log.
      - eval_time: 11m
        alertname: OrdainNotRedundant
        exp_alerts:
          - exp_labels: {severity: warning, cause: unsafe_to_stop, job: ordain, server: "1"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainnotredundant
              summary: Server 1 reports that it is not safe to stop a server.
              description: >-
                Bring back the servers that `ordain status` names. Do not stop another server, and do not run `ordain
                new-instance`.
      - eval_time: 11m
        alertname: OrdainOrderLost
        exp_alerts:
          - exp_labels: {severity: critical, cause: majority_lost, job: ordain, server: "1", state: lost}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainorderlost
              summary: Server 1 reports that a majority has lost its state.
              description: Do not stop any server yet. Run `ordain status`, and follow the runbook to recover.
      - eval_time: 11m
        alertname: OrdainRejectsTraffic
        exp_alerts:
          - exp_labels: {severity: warning, cause: requests_refused, job: ordain, server: "1"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainrejectstraffic
              summary: Server 1 refuses 100 requests per second.
              description: >-
                The server's log gives the cause and the fix. Usually the server needs more capacity, or less load.
          - exp_labels: {severity: warning, cause: datagrams_dropped, job: ordain, server: "1"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainrejectstraffic
              summary: The kernel is dropping datagrams for server 1.
              description: >-
                The server's log gives the cause and the fix. Usually the server needs more capacity, or less load.
      - eval_time: 11m
        alertname: OrdainChangesOften
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain, server: "1"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainchangesoften
              summary: There were 120 epoch changes in ten minutes.
              description: A server is flapping. The `epochs` pane of `ordain top` shows when and why.

  - name: after two minutes limits are near, a disk stalls, an id is claimed twice, instances differ
    interval: 5s
    input_series:
      - {series: 'ordain_participant_ids_used{job="ordain",server="1"}', values: "79x24 85x36"}
      - {series: 'ordain_participant_ids_limit{job="ordain",server="1"}', values: "100x61"}
      - {series: 'ordain_principal_ids_used{job="ordain",server="1"}', values: "79x24 85x36"}
      - {series: 'ordain_principal_ids_limit{job="ordain",server="1"}', values: "100x61"}
      - {series: 'ordain_sessions_used{job="ordain",server="1"}', values: "79x24 85x36"}
      - {series: 'ordain_sessions_limit{job="ordain",server="1"}', values: "100x61"}
      - {series: 'ordain_principal_sessions_used{job="ordain",server="1"}', values: "79x24 85x36"}
      - {series: 'ordain_principal_sessions_limit{job="ordain",server="1"}', values: "100x61"}
      - {series: 'ordain_retention_seconds{job="ordain",server="1"}', values: "50x24 15x36"}
      - {series: 'ordain_retention_least_seconds{job="ordain",server="1"}', values: "10x61"}
      - {series: 'ordain_retention_seconds{job="ordain",server="2"}', values: "0x61"}
      - {series: 'ordain_retention_least_seconds{job="ordain",server="2"}', values: "10x61"}
      - {series: 'ordain_stats_file_age_seconds{job="ordain",server="1"}', values: "0.05x24 5+5x36"}
      - {series: 'ordain_second_process{job="ordain",server="1",peer="3",address="10.0.0.9:7100"}', values: "_x25 1x36"}
      - {series: 'ordain_info{job="ordain",server="1",order_instance="00000000000000aa"}', values: "1x61"}
      - {series: 'ordain_info{job="ordain",server="2",order_instance="0000000000000000"}', values: "1x61"}
      - {series: 'ordain_info{job="ordain",server="3",order_instance="00000000000000bb"}', values: "_x25 1x36"}
    alert_rule_test:
      - {eval_time: 2m, alertname: OrdainNearLimit}
      - eval_time: 4m
        alertname: OrdainNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, cause: participant_ids, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainnearlimit
              summary: Clients use 85% of the participant ids.
              description: Find the program that is using up the capacity, or add capacity, before requests fail.
          - exp_labels: {severity: warning, cause: principal_ids, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainnearlimit
              summary: One principal uses 85% of its participant ids.
              description: Find the program that is using up the capacity, or add capacity, before requests fail.
          - exp_labels: {severity: warning, cause: sessions, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainnearlimit
              summary: Clients use 85% of the sessions.
              description: Find the program that is using up the capacity, or add capacity, before requests fail.
          - exp_labels: {severity: warning, cause: principal_sessions, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainnearlimit
              summary: One principal uses 85% of its sessions.
              description: Find the program that is using up the capacity, or add capacity, before requests fail.
          - exp_labels: {severity: warning, cause: retention, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainnearlimit
              summary: Records are kept for only 15 s.
              description: Find the program that is using up the capacity, or add capacity, before requests fail.
      - {eval_time: 2m, alertname: OrdainDiskFault}
      - eval_time: 4m
        alertname: OrdainDiskFault
        exp_alerts:
          - exp_labels: {severity: warning, cause: state_dir, job: ordain, server: "1"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaindiskfault
              summary: The disk of server 1 is not accepting writes.
              description: >-
                Keep all servers running, and fix the disk that `ordain status` names. Read the runbook before any
                restart.
      - {eval_time: 2m, alertname: OrdainSecondProcess}
      - eval_time: 4m
        alertname: OrdainSecondProcess
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain, peer: "3", address: "10.0.0.9:7100"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainsecondprocess
              summary: A second process at 10.0.0.9:7100 claims to be server 3.
              description: It cannot join. Give it its own id, or its own key if it belongs to another cluster.
      - {eval_time: 2m, alertname: OrdainInstancesDiffer}
      - eval_time: 4m
        alertname: OrdainInstancesDiffer
        exp_alerts:
          - exp_labels: {severity: critical, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaininstancesdiffer
              summary: The servers belong to 2 instances of the order.
              description: >-
                Do not stop any server yet. Run `ordain status`, and check that each cluster has its own labels.

  - name: a replica stops, and is repaired
    interval: 1m
    input_series:
      - {series: 'ordain_backlog_transactions{job="ordain",server="1",participant="7",cursor="b"}', values: "0x9"}
      - series: 'ordain_backlog_transactions{job="ordain",server="1",participant="7",cursor="stopped.b"}'
        values: "_x3 0x2 stale"
      - series: 'ordain_backlog_transactions{job="ordain",server="2",participant="7",cursor="stopped.b"}'
        values: "_x3 0x2 stale"
    alert_rule_test:
      - {eval_time: 2m, alertname: OrdainReplicaFault}
      - eval_time: 4m
        alertname: OrdainReplicaFault
        exp_alerts:
          - exp_labels: {severity: critical, cause: stopped, job: ordain, participant: "7", replica: b}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainreplicafault
              summary: Replica b of participant 7 has stopped or was overruled.
              description: >-
                Read the replicas' logs, and repair the faulty one. If its data differs, rebuild it from a peer.
      - {eval_time: 8m, alertname: OrdainReplicaFault}

  - name: a replica is overruled
    interval: 1m
    input_series:
      - series: 'ordain_backlog_transactions{job="ordain",participant="7",cursor="stopped.b",overruled_by="a"}'
        values: "0x3"
    alert_rule_test:
      - eval_time: 2m
        alertname: OrdainReplicaFault
        exp_alerts:
          - exp_labels: {severity: critical, cause: stopped, job: ordain, participant: "7", replica: b, overruled_by: a}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainreplicafault
              summary: Replica a of participant 7 has overruled replica b.
              description: >-
                Read the replicas' logs, and repair the faulty one. If its data differs, rebuild it from a peer.

  - name: one service stands still for a moment, and another for minutes while a server restarts
    interval: 5s
    input_series:
      - {series: 'ordain_standstill_seconds{job="ordain",server="1",participant="1"}', values: "_x9 10+5x3 stale"}
      - {series: 'ordain_standstill_seconds{job="ordain",server="1",participant="2"}', values: "_x9 10+5x12 stale"}
      - {series: 'ordain_standstill_seconds{job="ordain",server="2",participant="2"}', values: "_x9 10+5x36 stale"}
    alert_rule_test:
      - {eval_time: 1m, alertname: OrdainParticipantStalled}
      - eval_time: 3m
        alertname: OrdainParticipantStalled
        exp_alerts:
          - exp_labels: {severity: critical, cause: service_stalled, job: ordain, participant: "2"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainparticipantstalled
              summary: Service 2 is stalled, so its calls get no results.
              description: Run `ordain participant list`, and start or repair the reader or replica that is behind.
      - {eval_time: 5m, alertname: OrdainParticipantStalled}

  - name: one registered participant stops, and another keeps up
    interval: 5s
    input_series:
      - {series: 'ordain_backlog_quota_bytes{job="ordain",server="1",participant="7"}', values: "1000x96"}
      - {series: 'ordain_backlog_bytes{job="ordain",server="1",participant="7"}', values: "500x12 850x36 999x46"}
      - {series: 'ordain_backlog_full{job="ordain",server="1",participant="7"}', values: "0x49 1x46"}
      - {series: 'ordain_backlog_age_seconds{job="ordain",server="1",participant="7"}', values: "0+5x96"}
      - {series: 'ordain_backlog_quota_bytes{job="ordain",server="1",participant="8"}', values: "1000x96"}
      - {series: 'ordain_backlog_bytes{job="ordain",server="1",participant="8"}', values: "790x96"}
      - {series: 'ordain_backlog_full{job="ordain",server="1",participant="8"}', values: "0x96"}
      - {series: 'ordain_backlog_age_seconds{job="ordain",server="1",participant="8"}', values: "1x96"}
    alert_rule_test:
      - {eval_time: 2m, alertname: OrdainParticipantLags}
      - eval_time: 4m
        alertname: OrdainParticipantLags
        exp_alerts:
          - exp_labels: {severity: warning, cause: near_quota, job: ordain, participant: "7"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainparticipantlags
              summary: Participant 7 has used 85% of its quota.
              description: Find the cursor in `ordain participant list`, and let its reader catch up.
      - {eval_time: 4m, alertname: OrdainParticipantStalled}
      - eval_time: 6m
        alertname: OrdainParticipantStalled
        exp_alerts:
          - exp_labels: {severity: critical, cause: backlog_full, job: ordain, participant: "7"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainparticipantstalled
              summary: Transactions that name participant 7 are refused.
              description: Run `ordain participant list`, and start or repair the reader or replica that is behind.
      - eval_time: 5m
        alertname: OrdainParticipantLags
        exp_alerts:
          - exp_labels: {severity: warning, cause: near_quota, job: ordain, participant: "7"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainparticipantlags
              summary: Participant 7 has used 99.9% of its quota.
              description: Find the cursor in `ordain participant list`, and let its reader catch up.
      - eval_time: 7m
        alertname: OrdainParticipantLags
        exp_alerts:
          - exp_labels: {severity: warning, cause: backlog_age, job: ordain, participant: "7"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainparticipantlags
              summary: Participant 7 is 7m 0s behind.
              description: Find the cursor in `ordain participant list`, and let its reader catch up.
          - exp_labels: {severity: warning, cause: near_quota, job: ordain, participant: "7"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainparticipantlags
              summary: Participant 7 has used 99.9% of its quota.
              description: Find the cursor in `ordain participant list`, and let its reader catch up.

  - name: the reader of the whole order stops
    interval: 1m
    input_series:
      - {series: 'ordain_backlog_quota_bytes{job="ordain",server="1",participant="all"}', values: "1000x5"}
      - {series: 'ordain_backlog_bytes{job="ordain",server="1",participant="all"}', values: "1000x5"}
      - {series: 'ordain_backlog_full{job="ordain",server="1",participant="all"}', values: "1x5"}
      - {series: 'ordain_backlog_age_seconds{job="ordain",server="1",participant="all"}', values: "420x5"}
    alert_rule_test:
      - eval_time: 3m
        alertname: OrdainParticipantLags
        exp_alerts:
          - exp_labels: {severity: warning, cause: near_quota, job: ordain, participant: all}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainparticipantlags
              summary: The reader of the whole order has used 100% of its quota.
              description: Find the cursor in `ordain participant list`, and let its reader catch up.
          - exp_labels: {severity: warning, cause: backlog_age, job: ordain, participant: all}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainparticipantlags
              summary: The reader of the whole order is 7m 0s behind.
              description: Find the cursor in `ordain participant list`, and let its reader catch up.
      - eval_time: 3m
        alertname: OrdainParticipantStalled
        exp_alerts:
          - exp_labels: {severity: critical, cause: backlog_full, job: ordain, participant: all}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainparticipantstalled
              summary: Transactions are refused because a reader of the whole order is behind.
              description: Run `ordain participant list`, and start or repair the reader or replica that is behind.

  - name: one replica stops, and its cursor is dropped
    interval: 1m
    input_series:
      - {series: 'ordain_backlog_age_seconds{job="ordain",server="1",participant="7",cursor="a"}', values: "1x60"}
      - {series: 'ordain_backlog_age_seconds{job="ordain",server="1",participant="7",cursor="b"}', values: "0+60x20"}
      - {series: 'ordain_cursors_dropped{job="ordain",server="1"}', values: "0x20 1x40"}
    alert_rule_test:
      - eval_time: 10m
        alertname: OrdainParticipantLags
        exp_alerts:
          - exp_labels: {severity: warning, cause: backlog_age, job: ordain, participant: "7", cursor: b}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainparticipantlags
              summary: Participant 7 (cursor b) is 10m 0s behind.
              description: Find the cursor in `ordain participant list`, and let its reader catch up.
      - {eval_time: 19m, alertname: OrdainCursorDropped}
      - eval_time: 25m
        alertname: OrdainCursorDropped
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaincursordropped
              summary: A cursor was dropped, so a replica or an export may miss transactions.
              description: The servers' logs name it. Start its reader, and add the cursor again.
      - {eval_time: 40m, alertname: OrdainCursorDropped}

  - name: an archive loses files, and too few others have them
    interval: 1m
    input_series:
      - {series: 'ordain_archive_custody{job="ordain",server="1"}', values: "1x10 2x14"}
      - {series: 'ordain_archive_deleted_unasked_total{job="ordain",server="1"}', values: "0x10 3x14"}
      - {series: 'ordain_archive_unreadable{job="ordain",server="1"}', values: "0x10 1x14"}
    alert_rule_test:
      - {eval_time: 9m, alertname: OrdainArchiveNotRedundant}
      - {eval_time: 9m, alertname: OrdainArchiveFault}
      - eval_time: 20m
        alertname: OrdainArchiveNotRedundant
        exp_alerts:
          - exp_labels: {severity: critical, cause: too_few_copies, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchivenotredundant
              summary: Fewer than a majority of the archives have all the transactions that cursors need.
              description: >-
                Do not erase any server. Repair the archives that `ordain status` names, or copy their files back.
      - eval_time: 20m
        alertname: OrdainArchiveFault
        exp_alerts:
          - exp_labels: {severity: warning, cause: files_deleted, job: ordain, server: "1"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchivefault
              summary: The archive of server 1 has lost files before reaching its size or age limit.
              description: Check the disk and the files in archive.dir. The server's log names the problem.
          - exp_labels: {severity: warning, cause: unreadable, job: ordain, server: "1"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchivefault
              summary: Server 1 cannot read a file of its archive.
              description: Check the disk and the files in archive.dir. The server's log names the problem.

  - name: all archives stall and share a hole, which outlasts a restart until it expires
    interval: 1m
    input_series:
      - {series: 'ordain_archive_stall_seconds{job="ordain",server="1"}', values: "0x4 8 0x3 40 0x30"}
      - {series: 'ordain_archive_hole_first{job="ordain",server="1"}', values: "0x10 5000000001x4 0 5000000001x9 0x13"}
      - {series: 'ordain_archive_hole_last{job="ordain",server="1"}', values: "0x10 5000070000x4 0 5000070000x9 0x13"}
      - {series: 'ordain_archive_hole_first{job="ordain",server="2"}', values: "0x40"}
      - {series: 'ordain_archive_hole_last{job="ordain",server="2"}', values: "0x40"}
    alert_rule_test:
      - {eval_time: 9m, alertname: OrdainArchiveHole}
      - eval_time: 10m
        alertname: OrdainArchiveHole
        exp_alerts:
          - exp_labels: {severity: critical, cause: stalled, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchivehole
              summary: No archive has kept up for 30 s, so the archives will have a gap.
              description: >-
                A restore cannot get past a gap. Check the disks of archive.dir on all servers, and take a new backup.
      - eval_time: 12m
        alertname: OrdainArchiveHole
        exp_alerts:
          - exp_labels: {severity: critical, cause: stalled, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchivehole
              summary: No archive has kept up for 30 s, so the archives will have a gap.
              description: >-
                A restore cannot get past a gap. Check the disks of archive.dir on all servers, and take a new backup.
          - exp_labels: {severity: critical, cause: gap, job: ordain, first: "5000000001"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchivehole
              summary: All archives are missing order numbers 5000000001 to 5000070000.
              description: >-
                A restore cannot get past a gap. Check the disks of archive.dir on all servers, and take a new backup.
      - eval_time: 16m
        alertname: OrdainArchiveHole
        exp_alerts:
          - exp_labels: {severity: critical, cause: gap, job: ordain, first: "5000000001"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchivehole
              summary: All archives are missing order numbers 5000000001 to 5000070000.
              description: >-
                A restore cannot get past a gap. Check the disks of archive.dir on all servers, and take a new backup.
      - eval_time: 20m
        alertname: OrdainArchiveHole
        exp_alerts:
          - exp_labels: {severity: critical, cause: gap, job: ordain, first: "5000000001"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchivehole
              summary: All archives are missing order numbers 5000000001 to 5000070000.
              description: >-
                A restore cannot get past a gap. Check the disks of archive.dir on all servers, and take a new backup.
      - {eval_time: 35m, alertname: OrdainArchiveHole}

  - name: an archive fills up, stops, and has damage
    interval: 1m
    input_series:
      - {series: 'ordain_archive_needed_bytes{job="ordain",server="1"}', values: "10x4 60x20"}
      - {series: 'ordain_archive_limit_bytes{job="ordain",server="1"}', values: "100x25"}
      - {series: 'ordain_archive_state{job="ordain",server="1"}', values: "1x10 2x14"}
      - {series: 'ordain_archive_damaged_total{job="ordain",server="1"}', values: "0x15 1x9"}
      - {series: 'ordain_retention_seconds{job="ordain",server="1"}', values: "1x25"}
      - {series: 'ordain_retention_least_seconds{job="ordain",server="1"}', values: "10x25"}
      - {series: 'ordain_archive_lacks_needed{job="ordain",server="1"}', values: "0x10 1x14"}
    alert_rule_test:
      - {eval_time: 9m, alertname: OrdainArchiveNotRedundant}
      - eval_time: 20m
        alertname: OrdainArchiveNotRedundant
        exp_alerts:
          - exp_labels: {severity: critical, cause: no_copy, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchivenotredundant
              summary: A cursor needs transactions that no archive has.
              description: >-
                Do not erase any server. Repair the archives that `ordain status` names, or copy their files back.
      - {eval_time: 4m, alertname: OrdainParticipantLags}
      - {eval_time: 9m, alertname: OrdainArchiveFault}
      - {eval_time: 9m, alertname: OrdainNearLimit}
      - eval_time: 20m
        alertname: OrdainNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, cause: retention, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainnearlimit
              summary: Records are kept for only 1 s.
              description: Find the program that is using up the capacity, or add capacity, before requests fail.
      - eval_time: 9m
        alertname: OrdainParticipantLags
        exp_alerts:
          - exp_labels: {severity: warning, cause: archive_filling, job: ordain, server: "1"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainparticipantlags
              summary: Cursors need 60% of the archive of server 1.
              description: Find the cursor in `ordain participant list`, and let its reader catch up.
      - eval_time: 20m
        alertname: OrdainArchiveFault
        exp_alerts:
          - exp_labels: {severity: warning, cause: stopped, job: ordain, server: "1"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchivefault
              summary: The archive of server 1 has stopped storing transactions.
              description: Check the disk and the files in archive.dir. The server's log names the problem.
          - exp_labels: {severity: warning, cause: damaged, job: ordain, server: "1"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchivefault
              summary: Server 1 has found a damaged file in its archive.
              description: Check the disk and the files in archive.dir. The server's log names the problem.

  - name: journals that are off raise nothing
    interval: 5s
    input_series:
      - {series: 'ordain_journal_state{job="ordain",server="1"}', values: "0x60"}
      - {series: 'ordain_survives_power_cut{job="ordain",server="1"}', values: "0x60"}
      - {series: 'ordain_heir{job="ordain",server="1"}', values: "1x2 0x58"}
    alert_rule_test:
      - {eval_time: 4m, alertname: OrdainDiskFault}
      - {eval_time: 4m, alertname: OrdainNotRedundant}

  - name: one disk fails, and another server waits after a restart
    interval: 5s
    input_series:
      - {series: 'ordain_journal_state{job="ordain",server="1"}', values: "1x12 4x48"}
      - {series: 'ordain_survives_power_cut{job="ordain",server="1"}', values: "1x12 0x48"}
      - {series: 'ordain_heir{job="ordain",server="2"}', values: "0x12 1x48"}
    alert_rule_test:
      - {eval_time: 1m, alertname: OrdainDiskFault}
      - eval_time: 4m
        alertname: OrdainDiskFault
        exp_alerts:
          - exp_labels: {severity: warning, cause: no_vote, job: ordain, server: "1"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaindiskfault
              summary: Server 1 cannot vote because of its disk.
              description: >-
                Keep all servers running, and fix the disk that `ordain status` names. Read the runbook before any
                restart.
          - exp_labels: {severity: warning, cause: power_cut, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaindiskfault
              summary: A power cut of all servers would lose the order.
              description: >-
                Keep all servers running, and fix the disk that `ordain status` names. Read the runbook before any
                restart.
      - {eval_time: 1m, alertname: OrdainNotRedundant}
      - eval_time: 4m
        alertname: OrdainNotRedundant
        exp_alerts:
          - exp_labels: {severity: warning, cause: waits_for_peers, job: ordain, server: "2"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainnotredundant
              summary: Server 2 has restarted from its journal, and is waiting for the others.
              description: >-
                Bring back the servers that `ordain status` names. Do not stop another server, and do not run `ordain
                new-instance`.

  - name: hosts refuse sends, one to all and one only to clients
    interval: 5s
    input_series:
      - {series: 'ordain_peer_send_errno{job="ordain",server="1"}', values: "0x6 1 0x16 1x36"}
      - {series: 'ordain_client_send_errno{job="ordain",server="1"}', values: "0x24 1x36"}
      - {series: 'ordain_peer_send_errno{job="ordain",server="2"}', values: "0x60"}
      - {series: 'ordain_client_send_errno{job="ordain",server="2"}', values: "0x24 101x36"}
    alert_rule_test:
      - {eval_time: 35s, alertname: OrdainNetworkFault}
      - eval_time: 4m
        alertname: OrdainNetworkFault
        exp_alerts:
          - exp_labels: {severity: warning, cause: sends_refused, job: ordain, server: "1"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainnetworkfault
              summary: The host of server 1 refuses to send its datagrams.
              description: Check the firewalls and routes between the hosts. The server's log may name the cause.
          - exp_labels: {severity: warning, cause: sends_refused, job: ordain, server: "2"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainnetworkfault
              summary: The host of server 2 refuses to send its datagrams.
              description: Check the firewalls and routes between the hosts. The server's log may name the cause.

  - name: one disk is steadily slow
    interval: 5s
    input_series:
      - {series: 'ordain_journal_state{job="ordain",server="1"}', values: "1x60"}
      - {series: 'ordain_journal_unsynced_seconds{job="ordain",server="1"}', values: "0x6 2 0x16 3x36"}
    alert_rule_test:
      - {eval_time: 2m, alertname: OrdainDiskFault}
      - eval_time: 5m
        alertname: OrdainDiskFault
        exp_alerts:
          - exp_labels: {severity: warning, cause: slow, job: ordain, server: "1"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaindiskfault
              summary: Server 1 votes late, because its disk is slow.
              description: >-
                Keep all servers running, and fix the disk that `ordain status` names. Read the runbook before any
                restart.

  - name: one host has other keys and rights
    interval: 1m
    input_series:
      - {series: 'ordain_keyring_digest{job="ordain",server="1"}', values: "5x30"}
      - {series: 'ordain_keyring_digest{job="ordain",server="2"}', values: "5x12 6x17"}
      - {series: 'ordain_outcomes_differed_total{job="ordain",server="2"}', values: "0x22 1x7"}
      - {series: 'ordain_key_file_refused{job="ordain",server="2"}', values: "0x12 1x17"}
      - {series: 'ordain_rights_digest{job="ordain",server="1",right="read"}', values: "9x30"}
      - {series: 'ordain_rights_digest{job="ordain",server="1",right="act"}', values: "7x30"}
      - {series: 'ordain_rights_digest{job="ordain",server="2",right="act"}', values: "7x12 8x17"}
    alert_rule_test:
      - {eval_time: 20m, alertname: OrdainKeysDiffer}
      - eval_time: 25m
        alertname: OrdainKeysDiffer
        exp_alerts:
          - exp_labels: {severity: warning, cause: keys, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainkeysdiffer
              summary: The servers have different keys or revocations.
              description: >-
                Copy the newest key file and configuration to every host, and reload. `ordain status` names the servers.
          - exp_labels: {severity: warning, cause: rights, job: ordain, right: act}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainkeysdiffer
              summary: The servers differ in act.allowed.
              description: >-
                Copy the newest key file and configuration to every host, and reload. `ordain status` names the servers.
          - exp_labels: {severity: warning, cause: key_file_refused, job: ordain, server: "2"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainkeysdiffer
              summary: The key file of server 2 is invalid or out of date.
              description: >-
                Copy the newest key file and configuration to every host, and reload. `ordain status` names the servers.
      - {eval_time: 20m, alertname: OrdainReplicaFault}
      - eval_time: 25m
        alertname: OrdainReplicaFault
        exp_alerts:
          - exp_labels: {severity: critical, cause: outcomes_differ, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainreplicafault
              summary: Replicas of a participant gave different outcomes.
              description: >-
                Read the replicas' logs, and repair the faulty one. If its data differs, rebuild it from a peer.

  - name: servers vanish from discovery, first one and then all
    interval: 1m
    input_series:
      - {series: 'up{job="ordain",instance="a"}', values: "1x10 stale"}
      - {series: 'up{job="ordain",instance="b"}', values: "1x10 stale"}
      - {series: 'up{job="ordain",instance="c"}', values: "1x1 stale"}
      - {series: 'ordain_servers{job="ordain",instance="a",server="1"}', values: "3x10 stale"}
    alert_rule_test:
      - {eval_time: 4m, alertname: OrdainServerMissing}
      - {eval_time: 9m, alertname: OrdainDoesNotOrder}
      - eval_time: 9m
        alertname: OrdainServerMissing
        exp_alerts:
          - exp_labels: {severity: critical, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainservermissing
              summary: Prometheus finds only 2 of the cluster's servers.
              description: Look for a pod that is pending or gone, and do not stop another server.
      - eval_time: 12m
        alertname: OrdainDoesNotOrder
        exp_alerts:
          - exp_labels: {severity: critical, cause: not_scraped, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaindoesnotorder
              summary: No server can be scraped, so the state of the cluster is unknown.
              description: >-
                Run `ordain status --check`, which names the cause and the fix. If it passes, check the metrics ports.

  - name: with scrapes once a minute, lasting faults fire, even if one scrape is missed
    interval: 1m
    input_series:
      - {series: 'ordain_stamped_total{job="ordain",server="1"}', values: "0+60000x7 _ 540000+60000x5"}
      - {series: 'ordain_refused_total{job="ordain",server="1"}', values: "0+60000x7 _ 540000+60000x5"}
      - {series: 'ordain_turned_away_total{job="ordain",server="1"}', values: "0x7 _ 0x5"}
      - {series: 'ordain_kernel_drops_total{job="ordain",server="1"}', values: "0+60x7 _ 540+60x5"}
      - {series: 'ordain_journal_state{job="ordain",server="1"}', values: "1x7 _ 1x5"}
      - {series: 'ordain_journal_unsynced_seconds{job="ordain",server="1"}', values: "3x7 _ 3x5"}
    promql_expr_test:
      - expr: group by (alertname, cause) (ALERTS{alertstate="firing", server="1"})
        eval_time: 9m50s
        exp_samples:
          - {labels: '{alertname="OrdainRejectsTraffic",cause="requests_refused"}', value: 1}
          - {labels: '{alertname="OrdainRejectsTraffic",cause="datagrams_dropped"}', value: 1}
          - {labels: '{alertname="OrdainDiskFault",cause="slow"}', value: 1}

  - name: with scrapes once a minute, what only one scrape sees fires nothing
    interval: 1m
    input_series:
      - {series: 'up{job="ordain",instance="a"}', values: "1x30"}
      - {series: 'up{job="ordain",instance="b"}', values: "1x5 0 1x23"}
      - {series: 'ordain_servers{job="ordain",server="1"}', values: "2x30"}
      - {series: 'ordain_safe_to_stop{job="ordain",server="1"}', values: "1x5 0 1x23"}
      - {series: 'ordain_kernel_drops_total{job="ordain",server="1"}', values: "0x5 900x24"}
      - {series: 'ordain_journal_state{job="ordain",server="1"}', values: "1x5 3 1x23"}
      - {series: 'ordain_journal_unsynced_seconds{job="ordain",server="1"}', values: "0x5 9 0x23"}
      - {series: 'ordain_backlog_full{job="ordain",server="1",participant="7"}', values: "0x5 1 0x23"}
      - {series: 'ordain_peer_send_errno{job="ordain",server="1"}', values: "0x5 1 0x23"}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[30m])', eval_time: 30m}

  - name: scrapes every two minutes are too rare
    interval: 2m
    input_series:
      - {series: 'up{job="ordain",instance="a"}', values: "1x15"}
      - {series: 'up{job="node",instance="a"}', values: "1x15"}
    alert_rule_test:
      - eval_time: 20m
        alertname: OrdainScrapedTooRarely
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainscrapedtoorarely
              summary: Prometheus scrapes the servers less than once a minute, so some alerts cannot fire.
              description: Set scrape_interval to 1m or less for this job.

  - name: a new target has found damage before its first scrape
    interval: 1m
    input_series:
      - {series: 'ordain_archive_damaged_total{job="ordain",server="1"}', values: "1x70"}
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="OrdainArchiveFault",cause="damaged"})'
        eval_time: 5m
        exp_samples: [{value: 1}]
      - {expr: 'count(ALERTS{alertname="OrdainArchiveFault",cause="damaged"})', eval_time: 65m}

  - name: targets gain the label cluster
    interval: 1m
    input_series:
      - {series: 'up{job="ordain",instance="a"}', values: "1x4 stale"}
      - {series: 'up{job="ordain",cluster="production",instance="a"}', values: "_x5 1x10"}
    alert_rule_test:
      - {eval_time: 10m, alertname: OrdainDoesNotOrder}

  - name: no job finds any server
    interval: 1m
    input_series:
      - {series: 'up{job="node",instance="a"}', values: "1x5"}
    promql_expr_test:
      - expr: group by (alertname, cause, job) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{alertname="OrdainDoesNotOrder",cause="not_scraped", job="ordain"}', value: 1}]

  - name: two clusters differ in the label cluster; one stops ordering, and later vanishes
    interval: 1m
    input_series:
      - {series: 'up{job="ordain",cluster="production",instance="a"}', values: "1x19 stale"}
      - {series: 'up{job="ordain",cluster="staging",instance="b"}', values: "1x30"}
      - {series: 'ordain_orders{job="ordain",cluster="production",instance="a"}', values: "1x9 0x9 stale"}
      - {series: 'ordain_orders{job="ordain",cluster="staging",instance="b"}', values: "1x30"}
      - {series: 'ordain_servers{job="ordain",cluster="production",instance="a"}', values: "1x19 stale"}
      - {series: 'ordain_servers{job="ordain",cluster="staging",instance="b"}', values: "1x30"}
      - {series: 'ordain_keyring_digest{job="ordain",cluster="production",instance="a"}', values: "5x19 stale"}
      - {series: 'ordain_keyring_digest{job="ordain",cluster="staging",instance="b"}', values: "6x30"}
      - {series: 'ordain_info{job="ordain",cluster="production",instance="a",order_instance="a"}', values: "1x19 stale"}
      - {series: 'ordain_info{job="ordain",cluster="staging",instance="b",order_instance="b"}', values: "1x30"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 9m}
      - expr: group by (alertname, cause, job, cluster, namespace) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - labels: '{alertname="OrdainDoesNotOrder",cause="outage",job="ordain",cluster="production"}'
            value: 1
      - expr: group by (alertname, cause, job, cluster, namespace) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="OrdainDoesNotOrder",cause="not_scraped",job="ordain",cluster="production"}'
            value: 1

  - name: two clusters differ in their jobs; one stops ordering, and later vanishes
    interval: 1m
    input_series:
      - {series: 'up{job="ordain-production",instance="a"}', values: "1x19 stale"}
      - {series: 'up{job="ordain-staging",instance="b"}', values: "1x30"}
      - {series: 'ordain_orders{job="ordain-production",instance="a"}', values: "1x9 0x9 stale"}
      - {series: 'ordain_orders{job="ordain-staging",instance="b"}', values: "1x30"}
      - {series: 'ordain_servers{job="ordain-production",instance="a"}', values: "1x19 stale"}
      - {series: 'ordain_servers{job="ordain-staging",instance="b"}', values: "1x30"}
      - {series: 'ordain_keyring_digest{job="ordain-production",instance="a"}', values: "5x19 stale"}
      - {series: 'ordain_keyring_digest{job="ordain-staging",instance="b"}', values: "6x30"}
      - {series: 'ordain_info{job="ordain-production",instance="a",order_instance="a"}', values: "1x19 stale"}
      - {series: 'ordain_info{job="ordain-staging",instance="b",order_instance="b"}', values: "1x30"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 9m}
      - expr: group by (alertname, cause, job, cluster, namespace) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="OrdainDoesNotOrder",cause="outage",job="ordain-production"}', value: 1}]
      - expr: group by (alertname, cause, job, cluster, namespace) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="OrdainDoesNotOrder",cause="not_scraped",job="ordain-production"}'
            value: 1

  - name: two clusters differ in their namespaces, in a job for all pods; one stops ordering, and later vanishes
    interval: 1m
    input_series:
      - {series: 'up{job="pods",namespace="production",instance="web"}', values: "1x10 0x10 1x10"}
      - {series: 'up{job="pods",namespace="production",instance="a"}', values: "1x19 stale"}
      - {series: 'up{job="pods",namespace="staging",instance="b"}', values: "1x30"}
      - {series: 'ordain_orders{job="pods",namespace="production",instance="a"}', values: "1x9 0x9 stale"}
      - {series: 'ordain_orders{job="pods",namespace="staging",instance="b"}', values: "1x30"}
      - {series: 'ordain_servers{job="pods",namespace="production",instance="a"}', values: "1x19 stale"}
      - {series: 'ordain_servers{job="pods",namespace="staging",instance="b"}', values: "1x30"}
      - {series: 'ordain_keyring_digest{job="pods",namespace="production",instance="a"}', values: "5x19 stale"}
      - {series: 'ordain_keyring_digest{job="pods",namespace="staging",instance="b"}', values: "6x30"}
      - {series: 'ordain_info{job="pods",namespace="production",instance="a",order_instance="a"}', values: "1x19 stale"}
      - {series: 'ordain_info{job="pods",namespace="staging",instance="b",order_instance="b"}', values: "1x30"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 9m}
      - expr: group by (alertname, cause, job, cluster, namespace) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - labels: '{alertname="OrdainDoesNotOrder",cause="outage",job="pods",namespace="production"}'
            value: 1
      - expr: group by (alertname, cause, job, cluster, namespace) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="OrdainDoesNotOrder",cause="not_scraped",job="pods",namespace="production"}'
            value: 1

  - name: seven servers may restart one after the other, but not flap
    interval: 1m
    input_series:
      - {series: 'ordain_epochs_total{job="ordain",server="1"}', values: "1x10 3+2x6 15x12 18+3x10"}
      - {series: 'ordain_epochs_total{job="ordain",server="2"}', values: "1x10 3+2x6 15x12 18+3x10"}
      - {series: 'ordain_epochs_total{job="ordain",server="3"}', values: "1x10 3+2x6 15x12 18+3x10"}
      - {series: 'ordain_epochs_total{job="ordain",server="4"}', values: "1x10 3+2x6 15x12 18+3x10"}
      - {series: 'ordain_epochs_total{job="ordain",server="5"}', values: "1x10 3+2x6 15x12 18+3x10"}
      - {series: 'ordain_epochs_total{job="ordain",server="6"}', values: "1x10 3+2x6 15x12 18+3x10"}
      - {series: 'ordain_epochs_total{job="ordain",server="7"}', values: "1x10 3+2x6 15x12 18+3x10"}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="OrdainChangesOften"}', eval_time: 18m}
      - expr: count(ALERTS{alertname="OrdainChangesOften"})
        eval_time: 40m
        exp_samples: [{labels: '{}', value: 7}]

  - name: unrelated pods get the address of a replaced server, and fail or leave
    interval: 1m
    input_series:
      - {series: 'up{job="pods",namespace="ordain",pod="one",instance="a"}', values: "1x4 stale"}
      - {series: 'ordain_orders{job="pods",namespace="ordain",pod="one",instance="a"}', values: "1x4 stale"}
      - {series: 'up{job="pods",namespace="ordain",pod="one",instance="b"}', values: "_x5 1x25"}
      - {series: 'ordain_orders{job="pods",namespace="ordain",pod="one",instance="b"}', values: "_x5 1x25"}
      - {series: 'up{job="pods",namespace="shop",instance="a"}', values: "_x7 1x4 stale"}
      - {series: 'up{job="pods",namespace="ordain",pod="web",instance="a"}', values: "_x15 0x15"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 25m}

  - name: targets gain the label namespace
    interval: 1m
    input_series:
      - {series: 'up{job="ordain",instance="a"}', values: "1x4 stale"}
      - {series: 'up{job="ordain",namespace="ordain",instance="a"}', values: "_x5 1x10"}
    alert_rule_test:
      - {eval_time: 10m, alertname: OrdainDoesNotOrder}

  - name: a standby stops following, its cursor is dropped, and it comes back
    interval: 1m
    input_series:
      - series: 'ordain_orders{job="ordain",server="1"}'
        values: "1x30"
      - series: 'ordain_backlog_age_seconds{job="ordain",server="1",participant="all",cursor="site-b"}'
        values: "0.05x4 60+60x4 stale _x5 0.05x10"
      - series: 'ordain_backlog_age_seconds{job="ordain",server="1",participant="all",cursor="audit"}'
        values: "60x9 stale"
    alert_rule_test:
      - {eval_time: 4m, alertname: OrdainParticipantLags}
      - eval_time: 8m
        alertname: OrdainParticipantLags
        exp_alerts:
          - exp_labels: {severity: warning, cause: standby, job: ordain, cursor: site-b}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainparticipantlags
              summary: The standby site-b is 4m 0s behind.
              description: Find the cursor in `ordain participant list`, and let its reader catch up.
      - {eval_time: 9m, alertname: OrdainStandbyDown}
      - eval_time: 14m
        alertname: OrdainStandbyDown
        exp_alerts:
          - exp_labels: {severity: critical, cause: cursor_gone, job: ordain, cursor: site-b}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainstandbydown
              summary: The cluster no longer has the cursor of the standby site-b.
              description: The standby is not being updated. Check its follower's log, and start the follower.
      - {eval_time: 18m, alertname: OrdainStandbyDown}
      - {eval_time: 18m, alertname: OrdainParticipantLags}

  - name: the standby of a cluster that is down is not reported as gone
    interval: 1m
    input_series:
      - series: 'ordain_orders{job="ordain",server="1"}'
        values: "1x4 stale"
      - series: 'ordain_backlog_age_seconds{job="ordain",server="1",participant="all",cursor="site-b"}'
        values: "0.05x4 stale"
    alert_rule_test:
      - {eval_time: 12m, alertname: OrdainStandbyDown}

  - name: one follower pauses for a drill, one is stopped, and one finds that the first site has returned
    interval: 1m
    input_series:
      - series: 'node_systemd_unit_state{job="node",instance="drill",name="ordain-standby@site-b.service",state="active"}'
        values: "1x4 0x2 1x10"
      - series: 'node_systemd_unit_state{job="node",instance="drill",name="ordain-standby@site-b.service",state="failed"}'
        values: "0x18"
      - series: 'node_systemd_unit_state{job="node",instance="stopped",name="ordain-standby@site-b.service",state="active"}'
        values: "1x4 0x14"
      - series: 'node_systemd_unit_state{job="node",instance="watches",name="ordain-standby@site-b.service",state="active"}'
        values: "1x14 0x3"
      - series: 'node_systemd_unit_state{job="node",instance="watches",name="ordain-standby@site-b.service",state="failed"}'
        values: "0x14 1x3"
      - series: 'node_systemd_unit_state{job="node",instance="watches",name="other.service",state="failed"}'
        values: "1x18"
    alert_rule_test:
      - {eval_time: 8m, alertname: OrdainStandbyDown}
      - eval_time: 12m
        alertname: OrdainStandbyDown
        exp_alerts:
          - exp_labels:
              severity: warning
              cause: follower_down
              job: node
              instance: stopped
              name: ordain-standby@site-b.service
              state: active
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainstandbydown
              summary: The follower ordain-standby@site-b.service at stopped is not running.
              description: The standby is not being updated. Check its follower's log, and start the follower.
      - {eval_time: 14m, alertname: OrdainStandbyFailed}
      - eval_time: 15m
        alertname: OrdainStandbyFailed
        exp_alerts:
          - exp_labels:
              {severity: critical, job: node, instance: watches, name: "ordain-standby@site-b.service", state: failed}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainstandbyfailed
              summary: The follower ordain-standby@site-b.service at watches has failed.
              description: After a failover, this means that the first site has returned. Read the follower's log now.

  - name: a gateway that has never answered is not taken for a server
    interval: 1m
    input_series:
      - {series: 'up{job="ordain",instance="a"}', values: "1x10"}
      - {series: 'up{job="ordain-gateway",instance="g"}', values: "0x10"}
    promql_expr_test:
      - {expr: 'ALERTS{alertname!="OrdainGatewayDown",alertstate="firing"}', eval_time: 8m}
    alert_rule_test:
      - eval_time: 8m
        alertname: OrdainGatewayDown
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain-gateway, instance: g}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaingatewaydown
              summary: The gateway at g cannot be scraped.
              description: Check its log, and start it. A gateway stores nothing, so a restart is safe.

  - name: a gateway in a job of any name is known once it has answered
    interval: 1m
    input_series:
      - {series: 'up{job="ordain",instance="a"}', values: "1x10"}
      - {series: 'up{job="ordain",instance="g"}', values: "1x3 0x6"}
      - {series: 'ordain_gateway_connections{job="ordain",instance="g"}', values: "1x3 stale"}
      - {series: 'up{job="api-gateway",instance="unrelated"}', values: "0x10"}
    promql_expr_test:
      - {expr: 'ALERTS{alertname!="OrdainGatewayDown",alertstate="firing"}', eval_time: 8m}
    alert_rule_test:
      - {eval_time: 3m, alertname: OrdainGatewayDown}
      - eval_time: 8m
        alertname: OrdainGatewayDown
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain, instance: g}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaingatewaydown
              summary: The gateway at g cannot be scraped.
              description: Check its log, and start it. A gateway stores nothing, so a restart is safe.

  - name: gateways that fail, refuse or deny requests, beside one with declines and a short burst of errors
    interval: 1m
    input_series:
      - series: 'ordain_gateway_requests_total{job="ordain-gateway",instance="fails",route="send",status="200"}'
        values: "0+900x10"
      - series: 'ordain_gateway_requests_total{job="ordain-gateway",instance="fails",route="call",status="503"}'
        values: "0+100x10"
      - series: 'ordain_gateway_requests_total{job="ordain-gateway",instance="fails",route="metrics",status="200"}'
        values: "0+9000x10"
      - series: 'ordain_gateway_requests_total{job="ordain-gateway",instance="refuses",route="send",status="200"}'
        values: "0+900x10"
      - series: 'ordain_gateway_requests_total{job="ordain-gateway",instance="refuses",route="send",status="429"}'
        values: "0+100x10"
      - series: 'ordain_gateway_requests_total{job="ordain-gateway",instance="denies",route="read",status="401"}'
        values: "0+1x10"
      - series: 'ordain_gateway_requests_total{job="ordain-gateway",instance="well",route="call",status="200"}'
        values: "0+900x10"
      - series: 'ordain_gateway_requests_total{job="ordain-gateway",instance="well",route="call",status="422"}'
        values: "0+900x10"
      - series: 'ordain_gateway_requests_total{job="ordain-gateway",instance="well",route="call",status="429"}'
        values: "0+9x10"
      - series: 'ordain_gateway_requests_total{job="ordain-gateway",instance="well",route="call",status="503"}'
        values: "0x4 900x5"
      - series: 'ordain_gateway_requests_total{job="ordain-gateway",instance="well",route="call",status="401"}'
        values: "0x4 3x5"
    alert_rule_test:
      - eval_time: 7m
        alertname: OrdainGatewayFails
        exp_alerts:
          - exp_labels: {severity: critical, cause: errors, job: ordain-gateway, instance: fails}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaingatewayfails
              summary: The gateway at fails fails more than 5 % of its requests.
              description: The `code` label of its request metrics names the error. Begin with `ordain status`.
          - exp_labels: {severity: warning, cause: refusals, job: ordain-gateway, instance: refuses}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaingatewayfails
              summary: The gateway at refuses refuses more than 5 % of its requests.
              description: The `code` label of its request metrics names the error. Begin with `ordain status`.
          - exp_labels: {severity: warning, cause: denials, job: ordain-gateway, instance: denies}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaingatewayfails
              summary: The gateway at denies keeps denying requests.
              description: The `code` label of its request metrics names the error. Begin with `ordain status`.
      - eval_time: 9m
        alertname: OrdainGatewayFails
        exp_alerts:
          - exp_labels: {severity: critical, cause: errors, job: ordain-gateway, instance: fails}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaingatewayfails
              summary: The gateway at fails fails more than 5 % of its requests.
              description: The `code` label of its request metrics names the error. Begin with `ordain status`.
          - exp_labels: {severity: warning, cause: refusals, job: ordain-gateway, instance: refuses}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaingatewayfails
              summary: The gateway at refuses refuses more than 5 % of its requests.
              description: The `code` label of its request metrics names the error. Begin with `ordain status`.
          - exp_labels: {severity: warning, cause: denials, job: ordain-gateway, instance: denies}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaingatewayfails
              summary: The gateway at denies keeps denying requests.
              description: The `code` label of its request metrics names the error. Begin with `ordain status`.

  - name: a gateway nears its limit of connections, and later that of requests
    interval: 1m
    input_series:
      - {series: 'ordain_gateway_connections{job="ordain-gateway",instance="g"}', values: "3500x3 100x8"}
      - {series: 'ordain_gateway_connections_max{job="ordain-gateway",instance="g"}', values: "4096x12"}
      - {series: 'ordain_gateway_requests_in_flight{job="ordain-gateway",instance="g"}', values: "10x7 900x4"}
      - {series: 'ordain_gateway_requests_in_flight_max{job="ordain-gateway",instance="g"}', values: "1024x12"}
    alert_rule_test:
      - eval_time: 2m
        alertname: OrdainNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, cause: gateway, job: ordain-gateway, instance: g}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainnearlimit
              summary: The gateway at g is near its limit of connections or requests.
              description: Find the program that is using up the capacity, or add capacity, before requests fail.
      - {eval_time: 6m, alertname: OrdainNearLimit}
      - eval_time: 11m
        alertname: OrdainNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, cause: gateway, job: ordain-gateway, instance: g}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainnearlimit
              summary: The gateway at g is near its limit of connections or requests.
              description: Find the program that is using up the capacity, or add capacity, before requests fail.

  - name: one cluster is slow for a tenth of its requests, and another has one bad minute
    interval: 1m
    input_series:
      - series: 'ordain_request_seconds_bucket{job="ordain",cluster="slow",server="1",le="0.01"}'
        values: "0+1080x12"
      - series: 'ordain_request_seconds_bucket{job="ordain",cluster="slow",server="1",le="0.5"}'
        values: "0+1200x12"
      - series: 'ordain_request_seconds_bucket{job="ordain",cluster="slow",server="1",le="+Inf"}'
        values: "0+1200x12"
      - series: 'ordain_request_seconds_bucket{job="ordain",cluster="brief",server="1",le="0.01"}'
        values: "0+1200x3 4000+1200x8"
      - series: 'ordain_request_seconds_bucket{job="ordain",cluster="brief",server="1",le="0.5"}'
        values: "0+1200x12"
      - series: 'ordain_request_seconds_bucket{job="ordain",cluster="brief",server="1",le="+Inf"}'
        values: "0+1200x12"
    alert_rule_test:
      - {eval_time: 4m, alertname: OrdainSlow}
      - eval_time: 9m
        alertname: OrdainSlow
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain, cluster: slow}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainslow
              summary: More than 1 % of the requests take longer than 100 ms to be ordered.
              description: Run `ordain hist show --from TIME` on the servers' latency logs, which names the cause.
