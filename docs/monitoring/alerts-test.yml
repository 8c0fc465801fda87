# Tests of the alerts: `promtool test rules alerts-test.yml`.
rule_files:
  - alerts.yml
evaluation_interval: 5s
tests:
  - interval: 1m
    input_series:
      - {series: 'ordain_rolled_back_from{job="ordain", server="2"}', values: 0 0 50 50}
    alert_rule_test:
      - {eval_time: 1m, alertname: OrdainRolledBack}
      - eval_time: 3m
        alertname: OrdainRolledBack
        exp_alerts:
          - exp_labels: {severity: critical, job: ordain, server: "2"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainrolledback
              summary: A client of server 2 has seen a transaction that the cluster no longer has.
              description: The disks were rolled back. Stop the Tx hosts, and reconcile the participants.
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
      - {eval_time: 4m, alertname: OrdainServerDown}
      - {eval_time: 4m, alertname: OrdainNotRedundant}
      - {eval_time: 4m, alertname: OrdainClockNotTrusted}
      - {eval_time: 4m, alertname: OrdainRefuses}

  - name: one wall clock is wrong, and later cluster time is
    interval: 1m
    input_series:
      - {series: 'ordain_clock_offset_seconds{job="ordain",server="1"}', values: "-90x4 6x4"}
      - {series: 'ordain_clock_majority_offset_seconds{job="ordain",server="1"}', values: "0x4 6x4"}
    alert_rule_test:
      - {eval_time: 3m, alertname: OrdainClusterTimeWrong}
      - eval_time: 3m
        alertname: OrdainWallClockWrong
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain, server: "1"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainwallclockwrong
              summary: The wall clock of server 1 is off by more than a second.
              description: Check the time service on its host.
      - {eval_time: 8m, alertname: OrdainWallClockWrong}
      - eval_time: 8m
        alertname: OrdainClusterTimeWrong
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainclustertimewrong
              summary: Cluster time or the timestamps differ from most hosts' wall clocks by more than a second.
              description: >-
                Timestamps may not be the time of day. `ordain status` says how far they are off, and what to do.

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
      - {eval_time: 2m, alertname: OrdainNotScraped}
      - eval_time: 2m
        alertname: OrdainDoesNotOrder
        exp_alerts:
          - exp_labels: {severity: critical, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaindoesnotorder
              summary: None of the scraped servers accepts requests.
              description: Run `ordain status --config FILE --check`. It names the cause and the fix.
      - eval_time: 2m
        alertname: OrdainServerDown
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain, instance: b}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainserverdown
              summary: The server at b cannot be scraped.
              description: It may still be running. Check with `ordain status`, and do not stop another server.
          - exp_labels: {severity: warning, job: ordain, instance: c}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainserverdown
              summary: The server at c cannot be scraped.
              description: It may still be running. Check with `ordain status`, and do not stop another server.

  - name: no server can be scraped
    interval: 5s
    input_series:
      - {series: 'up{job="ordain",instance="a"}', values: "0x60"}
    alert_rule_test:
      - {eval_time: 1m, alertname: OrdainDoesNotOrder}
      - eval_time: 1m
        alertname: OrdainNotScraped
        exp_alerts:
          - exp_labels: {severity: critical, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainnotscraped
              summary: No server can be scraped, so the state of the cluster is unknown.
              description: >-
                Run `ordain status --config FILE --check`. If the cluster is healthy, check the metrics ports.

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
        alertname: OrdainOneWayLink
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain, server: "1", peer: "2"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainonewaylink
              summary: Datagrams from server 1 do not reach server 2.
              description: The fault is one-way. Check the routes to server 2, its firewall and its CPU.
      - eval_time: 11m
        alertname: OrdainClockNotTrusted
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain, server: "1"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainclocknottrusted
              summary: Cluster time is not trusted at server 1.
              description: The order is still correct, but the failure timeout is doubled. The log gives the cause.
      - eval_time: 11m
        alertname: OrdainNotRedundant
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain, server: "1"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainnotredundant
              summary: Server 1 reports that it is not safe to stop a server.
              description: A server may be down, slow or catching up. `ordain status` names the cause.
      - eval_time: 11m
        alertname: OrdainOrderLost
        exp_alerts:
          - exp_labels: {severity: critical, job: ordain, server: "1", state: lost}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainorderlost
              summary: Server 1 reports that a majority has lost its state.
              description: Do not stop any server yet. `ordain status` shows whether the other servers agree.
      - eval_time: 11m
        alertname: OrdainRefuses
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain, server: "1"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainrefuses
              summary: Server 1 refuses 100 requests per second.
              description: That server's log gives the cause and the fix.
      - eval_time: 11m
        alertname: OrdainDropsDatagrams
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain, server: "1"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaindropsdatagrams
              summary: The kernel is dropping datagrams for server 1.
              description: Raise net.core.rmem_max and engine.socket_buffer, or give the server more CPU time.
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
      - {eval_time: 2m, alertname: OrdainParticipantIdsNearLimit}
      - eval_time: 4m
        alertname: OrdainParticipantIdsNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainparticipantidsnearlimit
              summary: Clients use 85% of the participant ids.
              description: Raise ledger.participants before requests are refused.
      - {eval_time: 2m, alertname: OrdainPrincipalIdsNearLimit}
      - eval_time: 4m
        alertname: OrdainPrincipalIdsNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainprincipalidsnearlimit
              summary: One principal uses 85% of its participant ids.
              description: Raise ledger.participants or ledger.participants_share before requests are refused.
      - {eval_time: 2m, alertname: OrdainSessionsNearLimit}
      - eval_time: 4m
        alertname: OrdainSessionsNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainsessionsnearlimit
              summary: Clients use 85% of the sessions.
              description: Raise ledger.sessions before requests are refused.
      - {eval_time: 2m, alertname: OrdainPrincipalSessionsNearLimit}
      - eval_time: 4m
        alertname: OrdainPrincipalSessionsNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainprincipalsessionsnearlimit
              summary: One principal uses 85% of its sessions.
              description: Raise ledger.sessions_per_key before requests are refused.
      - {eval_time: 2m, alertname: OrdainRetentionShort}
      - eval_time: 4m
        alertname: OrdainRetentionShort
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainretentionshort
              summary: Records are kept for only 15 s.
              description: >-
                `ordain status` names the setting to raise. No archive is working, so late retries may fail.
      - {eval_time: 2m, alertname: OrdainDiskStalls}
      - eval_time: 4m
        alertname: OrdainDiskStalls
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain, server: "1"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaindiskstalls
              summary: The disk of server 1 is not accepting writes.
              description: Ordering needs the disk only for a journal. Keep the server running, and check the disk.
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
      - {eval_time: 2m, alertname: OrdainReplicaStopped}
      - eval_time: 4m
        alertname: OrdainReplicaStopped
        exp_alerts:
          - exp_labels: {severity: critical, job: ordain, participant: "7", replica: b}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainreplicastopped
              summary: Replica b of participant 7 has stopped or was overruled.
              description: >-
                Fix the cause that its log gives. If it has stopped, restart it, from a copy of a peer's data if its own
                data differs.
      - {eval_time: 8m, alertname: OrdainReplicaStopped}

  - name: one service stands still for a moment, and another for minutes while a server restarts
    interval: 5s
    input_series:
      - {series: 'ordain_standstill_seconds{job="ordain",server="1",participant="1"}', values: "_x9 10+5x3 stale"}
      - {series: 'ordain_standstill_seconds{job="ordain",server="1",participant="2"}', values: "_x9 10+5x12 stale"}
      - {series: 'ordain_standstill_seconds{job="ordain",server="2",participant="2"}', values: "_x9 10+5x36 stale"}
    alert_rule_test:
      - {eval_time: 1m, alertname: OrdainServiceStandsStill}
      - eval_time: 3m
        alertname: OrdainServiceStandsStill
        exp_alerts:
          - exp_labels: {severity: critical, job: ordain, participant: "2"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainservicestandsstill
              summary: Service 2 is stalled, so its calls get no results.
              description: Run `ordain participant list`. It names the shard or replica that the service waits for.
      - {eval_time: 5m, alertname: OrdainServiceStandsStill}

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
      - {eval_time: 2m, alertname: OrdainBacklogNearQuota}
      - eval_time: 4m
        alertname: OrdainBacklogNearQuota
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain, participant: "7"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainbacklognearquota
              summary: Participant 7 has used 85% of its quota.
              description: Let it catch up. `ordain status` says whether its quota or the archives are the limit.
      - {eval_time: 4m, alertname: OrdainBacklogged}
      - eval_time: 6m
        alertname: OrdainBacklogged
        exp_alerts:
          - exp_labels: {severity: critical, job: ordain, participant: "7"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainbacklogged
              summary: Transactions that name participant 7 are refused.
              description: Its backlog is full. Start the reader, raise its quota, or remove it if it is gone for good.
      - {eval_time: 5m, alertname: OrdainParticipantLags}
      - eval_time: 7m
        alertname: OrdainParticipantLags
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain, participant: "7"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainparticipantlags
              summary: Participant 7 is 7m 0s behind.
              description: Check that it is running, and that it acknowledges what it has applied.

  - name: the reader of the whole order stops
    interval: 1m
    input_series:
      - {series: 'ordain_backlog_quota_bytes{job="ordain",server="1",participant="all"}', values: "1000x5"}
      - {series: 'ordain_backlog_bytes{job="ordain",server="1",participant="all"}', values: "1000x5"}
      - {series: 'ordain_backlog_full{job="ordain",server="1",participant="all"}', values: "1x5"}
      - {series: 'ordain_backlog_age_seconds{job="ordain",server="1",participant="all"}', values: "420x5"}
    alert_rule_test:
      - eval_time: 3m
        alertname: OrdainBacklogNearQuota
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain, participant: all}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainbacklognearquota
              summary: The reader of the whole order has used 100% of its quota.
              description: Let it catch up. `ordain status` says whether its quota or the archives are the limit.
      - eval_time: 3m
        alertname: OrdainBacklogged
        exp_alerts:
          - exp_labels: {severity: critical, job: ordain, participant: all}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainbacklogged
              summary: Transactions are refused because a reader of the whole order is behind.
              description: Its backlog is full. Start the reader, raise its quota, or remove it if it is gone for good.
      - eval_time: 3m
        alertname: OrdainParticipantLags
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain, participant: all}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainparticipantlags
              summary: The reader of the whole order is 7m 0s behind.
              description: Check that it is running, and that it acknowledges what it has applied.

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
          - exp_labels: {severity: warning, job: ordain, participant: "7", cursor: b}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainparticipantlags
              summary: Participant 7 (cursor b) is 10m 0s behind.
              description: Check that it is running, and that it acknowledges what it has applied.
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
      - {eval_time: 9m, alertname: OrdainArchiveShortened}
      - {eval_time: 9m, alertname: OrdainArchiveUnreadable}
      - eval_time: 20m
        alertname: OrdainArchiveNotRedundant
        exp_alerts:
          - exp_labels: {severity: critical, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchivenotredundant
              summary: Fewer than a majority of the archives have all the transactions that cursors need.
              description: Do not erase any server. `ordain status` names the archives that have them.
      - eval_time: 20m
        alertname: OrdainArchiveShortened
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain, server: "1"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchiveshortened
              summary: The archive of server 1 has lost files before reaching its size or age limit.
              description: Its disk is nearly full, or somebody has deleted them. Its log says which.
      - eval_time: 20m
        alertname: OrdainArchiveUnreadable
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain, server: "1"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchiveunreadable
              summary: Server 1 cannot read a file of its archive.
              description: Its log names the file. Check the owner and the mode.

  - name: all archives stall and share a hole, which outlasts a restart until it expires
    interval: 1m
    input_series:
      - {series: 'ordain_archive_stall_seconds{job="ordain",server="1"}', values: "0x4 8 0x3 40 0x30"}
      - {series: 'ordain_archive_hole_first{job="ordain",server="1"}', values: "0x10 5000000001x4 0 5000000001x9 0x13"}
      - {series: 'ordain_archive_hole_last{job="ordain",server="1"}', values: "0x10 5000070000x4 0 5000070000x9 0x13"}
      - {series: 'ordain_archive_hole_first{job="ordain",server="2"}', values: "0x40"}
      - {series: 'ordain_archive_hole_last{job="ordain",server="2"}', values: "0x40"}
    alert_rule_test:
      - {eval_time: 9m, alertname: OrdainArchivesStalled}
      - {eval_time: 10m, alertname: OrdainArchiveHole}
      - eval_time: 12m
        alertname: OrdainArchivesStalled
        exp_alerts:
          - exp_labels: {severity: critical, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchivesstalled
              summary: No archive has kept up for 30 s, so the archives will have a gap.
              description: Check the disks of archive.dir on all servers.
      - eval_time: 16m
        alertname: OrdainArchiveHole
        exp_alerts:
          - exp_labels: {severity: critical, job: ordain, first: "5000000001"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchivehole
              summary: All archives are missing order numbers 5000000001 to 5000070000.
              description: >-
                A restore cannot get past this gap. Take a new backup and silence this alert, or copy the missing files
                into archive.dir. The alert clears when the files before the gap have expired.
      - {eval_time: 20m, alertname: OrdainArchivesStalled}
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
      - {eval_time: 9m, alertname: OrdainArchiveLacksNeeded}
      - eval_time: 20m
        alertname: OrdainArchiveLacksNeeded
        exp_alerts:
          - exp_labels: {severity: critical, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchivelacksneeded
              summary: A cursor needs transactions that no archive has.
              description: Turn the archives on again, or copy their files into archive.dir.
      - {eval_time: 4m, alertname: OrdainArchiveFilling}
      - {eval_time: 9m, alertname: OrdainArchiveStopped}
      - {eval_time: 9m, alertname: OrdainArchiveDamaged}
      - {eval_time: 9m, alertname: OrdainRetentionShort}
      - eval_time: 20m
        alertname: OrdainRetentionShort
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainretentionshort
              summary: Records are kept for only 1 s.
              description: >-
                `ordain status` names the setting to raise. No archive is working, so late retries may fail.
      - eval_time: 9m
        alertname: OrdainArchiveFilling
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain, server: "1"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchivefilling
              summary: Cursors need 60% of the archive of server 1.
              description: >-
                Let the oldest cursor in `ordain participant list` catch up, remove it, or raise archive.size.
      - eval_time: 20m
        alertname: OrdainArchiveStopped
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain, server: "1"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchivestopped
              summary: The archive of server 1 has stopped storing transactions.
              description: Its log and `ordain status` say why. Without a majority of archives, backlogs fill up.
      - eval_time: 20m
        alertname: OrdainArchiveDamaged
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain, server: "1"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchivedamaged
              summary: Server 1 has found a damaged file in its archive.
              description: Check its disk. The server fetches the transactions again if another archive has them.

  - name: journals that are off raise nothing
    interval: 5s
    input_series:
      - {series: 'ordain_journal_state{job="ordain",server="1"}', values: "0x60"}
      - {series: 'ordain_survives_power_cut{job="ordain",server="1"}', values: "0x60"}
      - {series: 'ordain_heir{job="ordain",server="1"}', values: "1x2 0x58"}
    alert_rule_test:
      - {eval_time: 4m, alertname: OrdainDiskCostsVote}
      - {eval_time: 4m, alertname: OrdainPowerCutNotSurvived}
      - {eval_time: 4m, alertname: OrdainHeirWaits}

  - name: one disk fails, and another server waits after a restart
    interval: 5s
    input_series:
      - {series: 'ordain_journal_state{job="ordain",server="1"}', values: "1x12 4x48"}
      - {series: 'ordain_survives_power_cut{job="ordain",server="1"}', values: "1x12 0x48"}
      - {series: 'ordain_heir{job="ordain",server="2"}', values: "0x12 1x48"}
    alert_rule_test:
      - {eval_time: 1m, alertname: OrdainDiskCostsVote}
      - eval_time: 4m
        alertname: OrdainDiskCostsVote
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain, server: "1"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaindiskcostsvote
              summary: Server 1 cannot vote because of its disk.
              description: >-
                Keep all servers running, and fix the disk; only then restart. If most journals have failed, run
                `ordain stop --all` and start all servers again. If fewer have failed, restart each affected server,
                using SIGTERM so that it saves its state.
      - {eval_time: 1m, alertname: OrdainPowerCutNotSurvived}
      - eval_time: 4m
        alertname: OrdainPowerCutNotSurvived
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainpowercutnotsurvived
              summary: A power cut of all servers would lose the order.
              description: A majority needs up-to-date journals. `ordain status` shows which servers do not have one.
      - {eval_time: 1m, alertname: OrdainHeirWaits}
      - eval_time: 4m
        alertname: OrdainHeirWaits
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain, server: "2"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainheirwaits
              summary: Server 2 has restarted from its journal, and is waiting for the others.
              description: Do not run `ordain new-instance`. Start the servers that `ordain status` names.

  - name: hosts refuse sends, one to all and one only to clients
    interval: 5s
    input_series:
      - {series: 'ordain_peer_send_errno{job="ordain",server="1"}', values: "0x6 1 0x16 1x36"}
      - {series: 'ordain_client_send_errno{job="ordain",server="1"}', values: "0x24 1x36"}
      - {series: 'ordain_peer_send_errno{job="ordain",server="2"}', values: "0x60"}
      - {series: 'ordain_client_send_errno{job="ordain",server="2"}', values: "0x24 101x36"}
    alert_rule_test:
      - {eval_time: 35s, alertname: OrdainHostRefusesSends}
      - eval_time: 4m
        alertname: OrdainHostRefusesSends
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain, server: "1"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainhostrefusessends
              summary: The host of server 1 refuses to send its datagrams.
              description: The server's log names the cause and the fix, such as a firewall rule or a route.
          - exp_labels: {severity: warning, job: ordain, server: "2"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainhostrefusessends
              summary: The host of server 2 refuses to send its datagrams.
              description: The server's log names the cause and the fix, such as a firewall rule or a route.

  - name: one disk is steadily slow
    interval: 5s
    input_series:
      - {series: 'ordain_journal_state{job="ordain",server="1"}', values: "1x60"}
      - {series: 'ordain_journal_unsynced_seconds{job="ordain",server="1"}', values: "0x6 2 0x16 3x36"}
    alert_rule_test:
      - {eval_time: 2m, alertname: OrdainDiskSlow}
      - eval_time: 5m
        alertname: OrdainDiskSlow
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain, server: "1"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaindiskslow
              summary: Server 1 votes late, because its disk is slow.
              description: Keep all servers running, and fix the disk.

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
          - exp_labels: {severity: warning, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainkeysdiffer
              summary: The servers have different keys or revocations.
              description: Copy the newest key file to every host, and reload. `ordain status` names the servers.
      - {eval_time: 20m, alertname: OrdainRightsDiffer}
      - eval_time: 25m
        alertname: OrdainRightsDiffer
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain, right: act}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainrightsdiffer
              summary: The servers differ in act.allowed.
              description: Copy the newest configuration to every host, and reload. `ordain status` names the servers.
      - {eval_time: 20m, alertname: OrdainOutcomesDiffer}
      - eval_time: 25m
        alertname: OrdainOutcomesDiffer
        exp_alerts:
          - exp_labels: {severity: critical, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainoutcomesdiffer
              summary: Replicas of a participant gave different outcomes.
              description: Stop the wrong replica, and rebuild it from a peer. `ordain status` names the participant.
      - {eval_time: 20m, alertname: OrdainKeyFileRefused}
      - eval_time: 25m
        alertname: OrdainKeyFileRefused
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain, server: "2"}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainkeyfilerefused
              summary: The key file of server 2 is invalid or out of date.
              description: Its log says why. Copy the newest key file there, and reload.

  - name: servers vanish from discovery, first one and then all
    interval: 1m
    input_series:
      - {series: 'up{job="ordain",instance="a"}', values: "1x10 stale"}
      - {series: 'up{job="ordain",instance="b"}', values: "1x10 stale"}
      - {series: 'up{job="ordain",instance="c"}', values: "1x1 stale"}
      - {series: 'ordain_servers{job="ordain",instance="a",server="1"}', values: "3x10 stale"}
    alert_rule_test:
      - {eval_time: 4m, alertname: OrdainServerMissing}
      - {eval_time: 9m, alertname: OrdainNotScraped}
      - eval_time: 9m
        alertname: OrdainServerMissing
        exp_alerts:
          - exp_labels: {severity: critical, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainservermissing
              summary: Prometheus finds only 2 of the cluster's servers.
              description: Look for a pod that is pending or gone, and do not stop another server.
      - eval_time: 12m
        alertname: OrdainNotScraped
        exp_alerts:
          - exp_labels: {severity: critical, job: ordain}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainnotscraped
              summary: No server can be scraped, so the state of the cluster is unknown.
              description: >-
                Run `ordain status --config FILE --check`. If the cluster is healthy, check the metrics ports.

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
      - expr: group by (alertname) (ALERTS{alertstate="firing", server="1"})
        eval_time: 9m50s
        exp_samples:
          - {labels: '{alertname="OrdainRefuses"}', value: 1}
          - {labels: '{alertname="OrdainDropsDatagrams"}', value: 1}
          - {labels: '{alertname="OrdainDiskSlow"}', value: 1}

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
      - {expr: 'count(ALERTS{alertname="OrdainArchiveDamaged"})', eval_time: 5m, exp_samples: [{value: 1}]}
      - {expr: 'count(ALERTS{alertname="OrdainArchiveDamaged"})', eval_time: 65m}

  - name: targets gain the label cluster
    interval: 1m
    input_series:
      - {series: 'up{job="ordain",instance="a"}', values: "1x4 stale"}
      - {series: 'up{job="ordain",cluster="production",instance="a"}', values: "_x5 1x10"}
    alert_rule_test:
      - {eval_time: 10m, alertname: OrdainNotScraped}

  - name: no job finds any server
    interval: 1m
    input_series:
      - {series: 'up{job="node",instance="a"}', values: "1x5"}
    promql_expr_test:
      - expr: group by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{alertname="OrdainNotScraped", job="ordain"}', value: 1}]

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
      - expr: group by (alertname, job, cluster, namespace) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="OrdainDoesNotOrder",job="ordain",cluster="production"}', value: 1}]
      - expr: group by (alertname, job, cluster, namespace) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="OrdainNotScraped",job="ordain",cluster="production"}', value: 1}]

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
      - expr: group by (alertname, job, cluster, namespace) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="OrdainDoesNotOrder",job="ordain-production"}', value: 1}]
      - expr: group by (alertname, job, cluster, namespace) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="OrdainNotScraped",job="ordain-production"}', value: 1}]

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
      - expr: group by (alertname, job, cluster, namespace) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="OrdainDoesNotOrder",job="pods",namespace="production"}', value: 1}]
      - expr: group by (alertname, job, cluster, namespace) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="OrdainNotScraped",job="pods",namespace="production"}', value: 1}]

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
      - {eval_time: 10m, alertname: OrdainNotScraped}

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
      - {eval_time: 4m, alertname: OrdainStandbyLags}
      - eval_time: 8m
        alertname: OrdainStandbyLags
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain, cursor: site-b}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainstandbylags
              summary: The standby site-b is 4m 0s behind.
              description: A failover would lose that much. Check the follower's log, and the link between the sites.
      - {eval_time: 9m, alertname: OrdainStandbyGone}
      - eval_time: 14m
        alertname: OrdainStandbyGone
        exp_alerts:
          - exp_labels: {severity: critical, job: ordain, cursor: site-b}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainstandbygone
              summary: The cluster no longer has the cursor of the standby site-b.
              description: The standby is out of date, and participants behind it are waiting. Start its follower.
      - {eval_time: 18m, alertname: OrdainStandbyGone}
      - {eval_time: 18m, alertname: OrdainStandbyLags}

  - name: the standby of a cluster that is down is not reported as gone
    interval: 1m
    input_series:
      - series: 'ordain_orders{job="ordain",server="1"}'
        values: "1x4 stale"
      - series: 'ordain_backlog_age_seconds{job="ordain",server="1",participant="all",cursor="site-b"}'
        values: "0.05x4 stale"
    alert_rule_test:
      - {eval_time: 12m, alertname: OrdainStandbyGone}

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
              {severity: warning, job: node, instance: stopped, name: ordain-standby@site-b.service, state: active}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainstandbydown
              summary: The follower ordain-standby@site-b.service at stopped is not running.
              description: Check its log, and start it. After a failover, it watches for the first site's return.
      - {eval_time: 14m, alertname: OrdainStandbyFailed}
      - eval_time: 15m
        alertname: OrdainStandbyFailed
        exp_alerts:
          - exp_labels:
              {severity: critical, job: node, instance: watches, name: ordain-standby@site-b.service, state: failed}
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
          - exp_labels: {severity: critical, job: ordain-gateway, instance: fails}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaingatewayfails
              summary: The gateway at fails fails more than 5 % of its requests.
              description: The `code` label of its request metrics names the cause. Begin with `ordain status`.
      - eval_time: 7m
        alertname: OrdainGatewayRefuses
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain-gateway, instance: refuses}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaingatewayrefuses
              summary: The gateway at refuses refuses more than 5 % of its requests.
              description: The `code` label of its request metrics says whether the gateway or the cluster is full.
      - eval_time: 7m
        alertname: OrdainGatewayDenies
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain-gateway, instance: denies}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaingatewaydenies
              summary: The gateway at denies keeps denying requests.
              description: A program has the wrong secret, or the gateway's key is missing a right.
      - eval_time: 9m
        alertname: OrdainGatewayFails
        exp_alerts:
          - exp_labels: {severity: critical, job: ordain-gateway, instance: fails}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaingatewayfails
              summary: The gateway at fails fails more than 5 % of its requests.
              description: The `code` label of its request metrics names the cause. Begin with `ordain status`.

  - name: a gateway nears its limit of connections, and later that of requests
    interval: 1m
    input_series:
      - {series: 'ordain_gateway_connections{job="ordain-gateway",instance="g"}', values: "3500x3 100x8"}
      - {series: 'ordain_gateway_connections_max{job="ordain-gateway",instance="g"}', values: "4096x12"}
      - {series: 'ordain_gateway_requests_in_flight{job="ordain-gateway",instance="g"}', values: "10x7 900x4"}
      - {series: 'ordain_gateway_requests_in_flight_max{job="ordain-gateway",instance="g"}', values: "1024x12"}
    alert_rule_test:
      - eval_time: 2m
        alertname: OrdainGatewayNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain-gateway, instance: g}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaingatewaynearlimit
              summary: The gateway at g is near its limit of connections or requests.
              description: Add a gateway, or find the program that is using them up.
      - {eval_time: 6m, alertname: OrdainGatewayNearLimit}
      - eval_time: 11m
        alertname: OrdainGatewayNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, job: ordain-gateway, instance: g}
            exp_annotations:
              runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaingatewaynearlimit
              summary: The gateway at g is near its limit of connections or requests.
              description: Add a gateway, or find the program that is using them up.
