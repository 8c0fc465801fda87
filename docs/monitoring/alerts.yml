# Alerts for any number of Ordain clusters, scraped at least once a minute.
# A cluster is the targets that have the same labels `job`, `cluster` and `namespace`; the last two may be missing.
# Most alerts wait a minute, because that is how long one bad scrape can count.
# `critical` should page someone; `warning` can wait for working hours.
# An alert stands for one action. If several conditions call for that action, the label `cause` tells them apart.
# Each `runbook_url` leads to the package's copy of the manual. docs/operate/monitoring.md says how to change that.
groups:
  - name: ordain
    rules:
      - record: ordain:gateway_up
        # `up` of Ordain's gateways, which are found in the same way as the servers below.
        expr: |
          up{job=~"ordain.*gateway.*"}
          or (up and on (job, cluster, namespace, pod, instance) last_over_time(ordain_gateway_connections[1d]))
      - record: ordain:up
        # `up` of Ordain's servers: the targets of a job named after it, and any other that has shown its metrics.
        # The address alone does not identify a target, since another pod may get it after a server has gone.
        expr: |
          (up{job=~"ordain.*"} unless ordain:gateway_up)
          or (up and on (job, cluster, namespace, pod, instance) last_over_time(ordain_orders[1d]))
      - alert: OrdainDoesNotOrder
        expr: |
          label_replace(max by (job, cluster, namespace) (ordain_orders) == 0, "cause", "outage", "", "")
          # A target that discovery drops, such as a deleted pod, has no `up` at all. So a cluster is remembered for a
          # day, unless its targets have only gained the label `cluster` or `namespace`. `absent` is for a job that
          # finds nothing.
          or label_replace(
            group by (job, cluster, namespace) (
              last_over_time(ordain:up[1d])
                unless (last_over_time(ordain:up{cluster=""}[1d]) and on (job, instance) ordain:up{cluster!=""})
                unless (last_over_time(ordain:up{namespace=""}[1d]) and on (job, instance) ordain:up{namespace!=""})
            ) unless on (job, cluster, namespace) ordain:up == 1
            or (absent(up{job="ordain"}) unless on () last_over_time(ordain:up[1d])),
            "cause", "not_scraped", "", "")
        for: 10s
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ if eq $labels.cause "outage" -}}
            None of the scraped servers accepts requests.
            {{- else if eq $labels.cause "not_scraped" -}}
            No server can be scraped, so the state of the cluster is unknown.
            {{- end }}
          description: >-
            Run `ordain status --check`, which names the cause and the fix. If it passes, check the metrics ports.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaindoesnotorder
      - alert: OrdainScrapedTooRarely
        expr: group by (job, cluster, namespace) (count_over_time(up[10m]) < 8 and ordain:up)
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Prometheus scrapes the servers less than once a minute, so some alerts cannot fire.
          description: Set scrape_interval to 1m or less for this job.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainscrapedtoorarely
      - alert: OrdainOrderLost
        expr: |
          label_replace(ordain_state{state="lost"} == 1, "cause", "majority_lost", "", "")
          or label_replace(ordain_rolled_back_from > 0, "cause", "rolled_back", "", "")
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ if eq $labels.cause "majority_lost" -}}
            Server {{ $labels.server }} reports that a majority has lost its state.
            {{- else if eq $labels.cause "rolled_back" -}}
            A client of server {{ $labels.server }} has seen a transaction that the cluster no longer has.
            {{- end }}
          description: Do not stop any server yet. Run `ordain status`, and follow the runbook to recover.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainorderlost
      - alert: OrdainInstancesDiffer
        # A server that has no instance yet shows zeros.
        expr: |
          count by (job, cluster, namespace) (
            count by (job, cluster, namespace, order_instance) (ordain_info{order_instance!="0000000000000000"})
          ) > 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The servers belong to {{ $value }} instances of the order.
          description: Do not stop any server yet. Run `ordain status`, and check that each cluster has its own labels.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaininstancesdiffer
      - alert: OrdainServerMissing
        expr: count by (job, cluster, namespace) (ordain:up) < max by (job, cluster, namespace) (ordain_servers)
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Prometheus finds only {{ $value }} of the cluster's servers.
          description: Look for a pod that is pending or gone, and do not stop another server.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainservermissing
      - alert: OrdainNotRedundant
        expr: |
          label_replace(ordain:up == 0, "cause", "server_down", "", "")
          or label_replace(ordain_safe_to_stop == 0 and ordain_servers > 1, "cause", "unsafe_to_stop", "", "")
          or label_replace(ordain_heir == 1, "cause", "waits_for_peers", "", "")
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ if eq $labels.cause "server_down" -}}
            The server at {{ $labels.instance }} cannot be scraped.
            {{- else if eq $labels.cause "unsafe_to_stop" -}}
            Server {{ $labels.server }} reports that it is not safe to stop a server.
            {{- else if eq $labels.cause "waits_for_peers" -}}
            Server {{ $labels.server }} has restarted from its journal, and is waiting for the others.
            {{- end }}
          description: >-
            Bring back the servers that `ordain status` names. Do not stop another server, and do not run `ordain
            new-instance`.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainnotredundant
      - alert: OrdainChangesOften
        # A rolling restart takes two changes for each server, and `increase` extrapolates. So the limit is three
        # changes for each server that was seen, and at least ten.
        expr: |
          increase(ordain_epochs_total[10m]) > 10
            > on (job, cluster, namespace) group_left () 3 * count by (job, cluster, namespace) (
              group by (job, cluster, namespace, server) (last_over_time(ordain_epochs_total[10m]))
            )
        labels:
          severity: warning
        annotations:
          summary: There were {{ $value | humanize }} epoch changes in ten minutes.
          description: A server is flapping. The `epochs` pane of `ordain top` shows when and why.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainchangesoften
      - alert: OrdainSlow
        # Raise the limit if your servers are so far apart that a healthy cluster comes near it.
        expr: |
          histogram_quantile(0.99, sum by (job, cluster, namespace, le) (rate(ordain_request_seconds_bucket[3m]))) > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: More than 1 % of the requests take longer than 100 ms to be ordered.
          description: Run `ordain hist show --from TIME` on the servers' latency logs, which names the cause.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainslow
      - alert: OrdainSecondProcess
        expr: max by (job, cluster, namespace, peer, address) (ordain_second_process) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: A second process at {{ $labels.address }} claims to be server {{ $labels.peer }}.
          description: It cannot join. Give it its own id, or its own key if it belongs to another cluster.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainsecondprocess
      - alert: OrdainNetworkFault
        expr: |
          label_replace(
            ordain_peer_silence_seconds < 1 and ordain_peer_deafness_seconds > 1,
            "cause", "one_way_link", "", "")
          or label_replace(ordain_peer_send_errno > 0 or ordain_client_send_errno > 0, "cause", "sends_refused", "", "")
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ if eq $labels.cause "one_way_link" -}}
            Datagrams from server {{ $labels.server }} do not reach server {{ $labels.peer }}.
            {{- else if eq $labels.cause "sends_refused" -}}
            The host of server {{ $labels.server }} refuses to send its datagrams.
            {{- end }}
          description: Check the firewalls and routes between the hosts. The server's log may name the cause.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainnetworkfault
      - alert: OrdainRejectsTraffic
        expr: |
          # A rate needs two scrapes, and one may fail. `for` is as long as the range, so one burst does not fire.
          label_replace(
            sum by (job, cluster, namespace, server) (rate(ordain_refused_total[3m]))
              + sum by (job, cluster, namespace, server) (rate(ordain_turned_away_total[3m]))
              > 10 + 0.01 * sum by (job, cluster, namespace, server) (rate(ordain_stamped_total[3m])),
            "cause", "requests_refused", "", "")
          or label_replace(rate(ordain_kernel_drops_total[3m]) > 0, "cause", "datagrams_dropped", "", "")
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ if eq $labels.cause "requests_refused" -}}
            Server {{ $labels.server }} refuses {{ $value | humanize }} requests per second.
            {{- else if eq $labels.cause "datagrams_dropped" -}}
            The kernel is dropping datagrams for server {{ $labels.server }}.
            {{- end }}
          description: >-
            The server's log gives the cause and the fix. Usually the server needs more capacity, or less load.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainrejectstraffic
      - alert: OrdainClockFault
        expr: |
          label_replace(
            max by (job, cluster, namespace) (abs(ordain_clock_majority_offset_seconds)) > 1
            or max by (job, cluster, namespace) (ordain_timestamp_lead_seconds) > 1,
            "cause", "cluster_time", "", "")
          or label_replace(
            abs(ordain_clock_offset_seconds) > 1
            and abs(ordain_clock_offset_seconds - ordain_clock_majority_offset_seconds) > 1,
            "cause", "wall_clock", "", "")
          or label_replace(ordain_clock_trusted == 0, "cause", "not_trusted", "", "")
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ if eq $labels.cause "cluster_time" -}}
            Cluster time or the timestamps differ from most hosts' wall clocks by more than a second.
            {{- else if eq $labels.cause "wall_clock" -}}
            The wall clock of server {{ $labels.server }} is off by more than a second.
            {{- else if eq $labels.cause "not_trusted" -}}
            Cluster time is not trusted at server {{ $labels.server }}.
            {{- end }}
          description: The order is still correct. Check the hosts' time service, `ordain status` and the server's log.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainclockfault
      - alert: OrdainNearLimit
        expr: |
          label_replace(
            max by (job, cluster, namespace) (ordain_participant_ids_used / ordain_participant_ids_limit) >= 0.8,
            "cause", "participant_ids", "", "")
          or label_replace(
            max by (job, cluster, namespace) (ordain_principal_ids_used / ordain_principal_ids_limit) >= 0.8,
            "cause", "principal_ids", "", "")
          or label_replace(
            max by (job, cluster, namespace) (ordain_sessions_used / ordain_sessions_limit) >= 0.8,
            "cause", "sessions", "", "")
          or label_replace(
            max by (job, cluster, namespace) (ordain_principal_sessions_used / ordain_principal_sessions_limit)
              >= 0.8,
            "cause", "principal_sessions", "", "")
          # 0 means that no record was dropped yet. An archive that works or starts answers the later retries.
          or label_replace(
            min by (job, cluster, namespace) (
              0 < ordain_retention_seconds < 2 * ordain_retention_least_seconds
                unless on (job, cluster, namespace) (ordain_archive_state == 1 or ordain_archive_state == 4)
            ),
            "cause", "retention", "", "")
          or label_replace(
            ordain_gateway_connections / ordain_gateway_connections_max >= 0.8
              or ordain_gateway_requests_in_flight / ordain_gateway_requests_in_flight_max >= 0.8,
            "cause", "gateway", "", "")
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ if eq $labels.cause "participant_ids" -}}
            Clients use {{ $value | humanizePercentage }} of the participant ids.
            {{- else if eq $labels.cause "principal_ids" -}}
            One principal uses {{ $value | humanizePercentage }} of its participant ids.
            {{- else if eq $labels.cause "sessions" -}}
            Clients use {{ $value | humanizePercentage }} of the sessions.
            {{- else if eq $labels.cause "principal_sessions" -}}
            One principal uses {{ $value | humanizePercentage }} of its sessions.
            {{- else if eq $labels.cause "retention" -}}
            Records are kept for only {{ $value | humanize }} s.
            {{- else if eq $labels.cause "gateway" -}}
            The gateway at {{ $labels.instance }} is near its limit of connections or requests.
            {{- end }}
          description: Find the program that is using up the capacity, or add capacity, before requests fail.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainnearlimit
      - alert: OrdainParticipantLags
        expr: |
          # A replica's own cursor shows its lag. The one for its votes stays a few behind, even while it is idle.
          label_replace(
            max by (job, cluster, namespace, participant, cursor) (
              ordain_backlog_age_seconds{cursor!~"(stopped|votes)[.].*"}
            ) > 300,
            "cause", "backlog_age", "", "")
          or label_replace(
            max by (job, cluster, namespace, participant, cursor) (
              ordain_backlog_bytes / ordain_backlog_quota_bytes
            ) >= 0.8,
            "cause", "near_quota", "", "")
          or label_replace(
            ordain_archive_needed_bytes / ordain_archive_limit_bytes > 0.5,
            "cause", "archive_filling", "", "")
          # Only its name tells a standby's cursor from that of another reader of the whole order.
          or label_replace(
            max by (job, cluster, namespace, cursor) (
              ordain_backlog_age_seconds{participant="all",cursor=~"(site|standby).*"}
            ) > 10,
            "cause", "standby", "", "")
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ if eq $labels.cause "backlog_age" -}}
            {{ if eq $labels.participant "all" }}The reader of the whole order{{ else -}}
            Participant {{ $labels.participant }}{{ end }}{{ with $labels.cursor }} (cursor {{ . }}){{ end }}
            is {{ $value | humanizeDuration }} behind.
            {{- else if eq $labels.cause "near_quota" -}}
            {{ if eq $labels.participant "all" }}The reader of the whole order{{ else -}}
            Participant {{ $labels.participant }}{{ end }}{{ with $labels.cursor }} (cursor {{ . }}){{ end }}
            has used {{ $value | humanizePercentage }} of its quota.
            {{- else if eq $labels.cause "archive_filling" -}}
            Cursors need {{ $value | humanizePercentage }} of the archive of server {{ $labels.server }}.
            {{- else if eq $labels.cause "standby" -}}
            The standby {{ $labels.cursor }} is {{ $value | humanizeDuration }} behind.
            {{- end }}
          description: Find the cursor in `ordain participant list`, and let its reader catch up.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainparticipantlags
      - alert: OrdainParticipantStalled
        expr: |
          label_replace(
            max by (job, cluster, namespace, participant, cursor) (ordain_backlog_full) == 1,
            "cause", "backlog_full", "", "")
          # The series exists once a call has waited for 10 s, and no replica has moved.
          or label_replace(
            max by (job, cluster, namespace, participant) (ordain_standstill_seconds) > 0,
            "cause", "service_stalled", "", "")
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ if eq $labels.cause "backlog_full" -}}
            {{ if eq $labels.participant "all" }}Transactions are refused because a reader of the whole order is behind
            {{- else }}Transactions that name participant {{ $labels.participant }} are refused{{ end }}
            {{- with $labels.cursor }} (cursor {{ . }}){{ end }}.
            {{- else if eq $labels.cause "service_stalled" -}}
            Service {{ $labels.participant }} is stalled, so its calls get no results.
            {{- end }}
          description: Run `ordain participant list`, and start or repair the reader or replica that is behind.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainparticipantstalled
      - alert: OrdainCursorDropped
        expr: |
          max by (job, cluster, namespace) (ordain_cursors_dropped)
            > max by (job, cluster, namespace) (max_over_time(ordain_cursors_dropped[15m] offset 15m))
        labels:
          severity: warning
        annotations:
          summary: A cursor was dropped, so a replica or an export may miss transactions.
          description: The servers' logs name it. Start its reader, and add the cursor again.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaincursordropped
      - alert: OrdainReplicaFault
        expr: |
          # The cursor stopped.NAME marks a replica that has stopped, or that a peer's decline has overruled lately.
          label_replace(
            group by (job, cluster, namespace, participant, replica, overruled_by) (
              label_replace(
                ordain_backlog_transactions{participant!="all", cursor=~"stopped[.].*"},
                "replica", "$1", "cursor", "stopped[.](.*)"
              )
            ),
            "cause", "stopped", "", "")
          or label_replace(
            sum by (job, cluster, namespace) (increase(ordain_outcomes_differed_total[10m])) > 0,
            "cause", "outcomes_differ", "", "")
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ if $labels.overruled_by -}}
            Replica {{ $labels.overruled_by }} of participant {{ $labels.participant }} has overruled replica
            {{ $labels.replica }}.
            {{- else if eq $labels.cause "stopped" -}}
            Replica {{ $labels.replica }} of participant {{ $labels.participant }} has stopped or was overruled.
            {{- else if eq $labels.cause "outcomes_differ" -}}
            Replicas of a participant gave different outcomes.
            {{- end }}
          description: Read the replicas' logs, and repair the faulty one. If its data differs, rebuild it from a peer.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainreplicafault
      - alert: OrdainDiskFault
        expr: |
          # 3: stalled; 4: failed.
          label_replace(ordain_journal_state >= 3, "cause", "no_vote", "", "")
          or label_replace(
            quantile_over_time(0.5, ordain_journal_unsynced_seconds[3m]) > 1
              and ordain_journal_state < 3,
            "cause", "slow", "", "")
          or label_replace(ordain_stats_file_age_seconds > 2, "cause", "state_dir", "", "")
          # Silent while the journal is off everywhere.
          or label_replace(
            max by (job, cluster, namespace) (ordain_survives_power_cut) == 0
              and max by (job, cluster, namespace) (ordain_journal_state) > 0,
            "cause", "power_cut", "", "")
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ if eq $labels.cause "no_vote" -}}
            Server {{ $labels.server }} cannot vote because of its disk.
            {{- else if eq $labels.cause "slow" -}}
            Server {{ $labels.server }} votes late, because its disk is slow.
            {{- else if eq $labels.cause "state_dir" -}}
            The disk of server {{ $labels.server }} is not accepting writes.
            {{- else if eq $labels.cause "power_cut" -}}
            A power cut of all servers would lose the order.
            {{- end }}
          description: >-
            Keep all servers running, and fix the disk that `ordain status` names. Read the runbook before any restart.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaindiskfault
      - alert: OrdainArchiveFault
        expr: |
          # It is full, has failed, or waits for its disk.
          label_replace(ordain_archive_state > 1, "cause", "stopped", "", "")
          or label_replace(ordain_archive_unreadable > 0, "cause", "unreadable", "", "")
          # Here and below, the second line is for a new target that has counted before its first scrape.
          or label_replace(
            increase(ordain_archive_deleted_unasked_total[1h]) > 0
              or (ordain_archive_deleted_unasked_total > 0 unless ordain_archive_deleted_unasked_total offset 1h),
            "cause", "files_deleted", "", "")
          or label_replace(
            increase(ordain_archive_damaged_total[1h]) > 0
              or (ordain_archive_damaged_total > 0 unless ordain_archive_damaged_total offset 1h),
            "cause", "damaged", "", "")
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ if eq $labels.cause "stopped" -}}
            The archive of server {{ $labels.server }} has stopped storing transactions.
            {{- else if eq $labels.cause "unreadable" -}}
            Server {{ $labels.server }} cannot read a file of its archive.
            {{- else if eq $labels.cause "files_deleted" -}}
            The archive of server {{ $labels.server }} has lost files before reaching its size or age limit.
            {{- else if eq $labels.cause "damaged" -}}
            Server {{ $labels.server }} has found a damaged file in its archive.
            {{- end }}
          description: Check the disk and the files in archive.dir. The server's log names the problem.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchivefault
      - alert: OrdainArchiveHole
        expr: |
          label_replace(
            max by (job, cluster, namespace) (max_over_time(ordain_archive_stall_seconds[5m])) >= 30,
            "cause", "stalled", "", "")
          # The label `first` lets you silence one gap, and still hear of the next. Five minutes outlast a restart.
          or label_replace(
            max by (job, cluster, namespace) (max_over_time(ordain_archive_hole_last[5m]))
              * on (job, cluster, namespace) group_right
            count_values by (job, cluster, namespace) (
              "first", max by (job, cluster, namespace) (max_over_time(ordain_archive_hole_first[5m])) > 0
            ),
            "cause", "gap", "", "")
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ if eq $labels.cause "stalled" -}}
            No archive has kept up for 30 s, so the archives will have a gap.
            {{- else if eq $labels.cause "gap" -}}
            All archives are missing order numbers {{ $labels.first }} to {{ $value | printf "%.0f" }}.
            {{- end }}
          description: >-
            A restore cannot get past a gap. Check the disks of archive.dir on all servers, and take a new backup.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchivehole
      - alert: OrdainArchiveNotRedundant
        expr: |
          label_replace(max by (job, cluster, namespace) (ordain_archive_lacks_needed) == 1, "cause", "no_copy", "", "")
          # Together with `for`, the offset makes this cause wait five minutes.
          or label_replace(
            max by (job, cluster, namespace) (ordain_archive_custody) == 2
              and max by (job, cluster, namespace) (ordain_archive_custody offset 3m) == 2,
            "cause", "too_few_copies", "", "")
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ if eq $labels.cause "no_copy" -}}
            A cursor needs transactions that no archive has.
            {{- else if eq $labels.cause "too_few_copies" -}}
            Fewer than a majority of the archives have all the transactions that cursors need.
            {{- end }}
          description: >-
            Do not erase any server. Repair the archives that `ordain status` names, or copy their files back.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchivenotredundant
      - alert: OrdainKeysDiffer
        expr: |
          label_replace(
            count by (job, cluster, namespace) (
              count_values by (job, cluster, namespace) ("digest", ordain_keyring_digest)
            ) > 1,
            "cause", "keys", "", "")
          or label_replace(
            count by (job, cluster, namespace, right) (
              count_values by (job, cluster, namespace, right) ("digest", ordain_rights_digest)
            ) > 1,
            "cause", "rights", "", "")
          or label_replace(ordain_key_file_refused == 1, "cause", "key_file_refused", "", "")
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ if eq $labels.cause "keys" -}}
            The servers have different keys or revocations.
            {{- else if eq $labels.cause "rights" -}}
            The servers differ in {{ $labels.right }}.allowed.
            {{- else if eq $labels.cause "key_file_refused" -}}
            The key file of server {{ $labels.server }} is invalid or out of date.
            {{- end }}
          description: >-
            Copy the newest key file and configuration to every host, and reload. `ordain status` names the servers.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainkeysdiffer
      - alert: OrdainStandbyDown
        expr: |
          # A cursor is remembered for a day. Other alerts cover a cluster that does not order, or is not scraped.
          label_replace(
            group by (job, cluster, namespace, cursor) (
              last_over_time(ordain_backlog_age_seconds{participant="all",cursor=~"(site|standby).*"}[1d])
            )
            unless on (job, cluster, namespace, cursor) ordain_backlog_age_seconds{participant="all"}
            and on (job, cluster, namespace) ordain_orders == 1,
            "cause", "cursor_gone", "", "")
          # This cause and the next alert need node_exporter's systemd collector on the standby's host.
          or label_replace(
            max_over_time(node_systemd_unit_state{name=~"ordain-standby@.+",state="active"}[3m]) == 0,
            "cause", "follower_down", "", "")
        for: 2m
        labels:
          severity: '{{ if eq $labels.cause "cursor_gone" }}critical{{ else }}warning{{ end }}'
        annotations:
          summary: >-
            {{ if eq $labels.cause "cursor_gone" -}}
            The cluster no longer has the cursor of the standby {{ $labels.cursor }}.
            {{- else if eq $labels.cause "follower_down" -}}
            The follower {{ $labels.name }} at {{ $labels.instance }} is not running.
            {{- end }}
          description: The standby is not being updated. Check its follower's log, and start the follower.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainstandbydown
      - alert: OrdainStandbyFailed
        expr: node_systemd_unit_state{name=~"ordain-standby@.+",state="failed"} == 1
        labels:
          severity: critical
        annotations:
          summary: The follower {{ $labels.name }} at {{ $labels.instance }} has failed.
          description: After a failover, this means that the first site has returned. Read the follower's log now.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainstandbyfailed
      - alert: OrdainGatewayDown
        expr: ordain:gateway_up == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The gateway at {{ $labels.instance }} cannot be scraped.
          description: Check its log, and start it. A gateway stores nothing, so a restart is safe.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaingatewaydown
      - alert: OrdainGatewayFails
        expr: |
          # Probes of /ready count too, since they show an outage even while no program makes requests.
          label_replace(
            sum by (job, cluster, namespace, instance) (rate(ordain_gateway_requests_total{status=~"5.."}[3m]))
              > 0.05 * sum by (job, cluster, namespace, instance) (
                rate(ordain_gateway_requests_total{route!~"live|metrics|openapi|unknown"}[3m])
              ),
            "cause", "errors", "", "")
          or label_replace(
            sum by (job, cluster, namespace, instance) (rate(ordain_gateway_requests_total{status=~"429"}[3m]))
              > 0.05 * sum by (job, cluster, namespace, instance) (
                rate(ordain_gateway_requests_total{route!~"live|metrics|openapi|unknown"}[3m])
              ),
            "cause", "refusals", "", "")
          or label_replace(
            sum by (job, cluster, namespace, instance) (rate(ordain_gateway_requests_total{status=~"401|403"}[3m])) > 0,
            "cause", "denials", "", "")
        for: 3m
        labels:
          severity: '{{ if eq $labels.cause "errors" }}critical{{ else }}warning{{ end }}'
        annotations:
          summary: >-
            {{ if eq $labels.cause "errors" -}}
            The gateway at {{ $labels.instance }} fails more than 5 % of its requests.
            {{- else if eq $labels.cause "refusals" -}}
            The gateway at {{ $labels.instance }} refuses more than 5 % of its requests.
            {{- else if eq $labels.cause "denials" -}}
            The gateway at {{ $labels.instance }} keeps denying requests.
            {{- end }}
          description: The `code` label of its request metrics names the error. Begin with `ordain status`.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaingatewayfails
