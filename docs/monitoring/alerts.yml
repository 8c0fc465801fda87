# Alerts for any number of Ordain clusters, scraped at least once a minute.
# A cluster is the targets that have the same labels `job`, `cluster` and `namespace`; the last two may be missing.
# Most alerts wait a minute, because that is how long one bad scrape can count.
# `critical` should page someone; `warning` can wait for working hours.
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
        expr: max by (job, cluster, namespace) (ordain_orders) == 0
        for: 10s
        labels:
          severity: critical
        annotations:
          summary: None of the scraped servers accepts requests.
          description: Run `ordain status --config FILE --check`. It names the cause and the fix.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaindoesnotorder
      - alert: OrdainNotScraped
        # A target that discovery drops, such as a deleted pod, has no `up` at all. So a cluster is remembered for a
        # day, unless its targets have only gained the label `cluster` or `namespace`. The last line is for a job that
        # finds nothing.
        expr: |
          group by (job, cluster, namespace) (
            last_over_time(ordain:up[1d])
              unless (last_over_time(ordain:up{cluster=""}[1d]) and on (job, instance) ordain:up{cluster!=""})
              unless (last_over_time(ordain:up{namespace=""}[1d]) and on (job, instance) ordain:up{namespace!=""})
          ) unless on (job, cluster, namespace) ordain:up == 1
          or (absent(up{job="ordain"}) unless on () last_over_time(ordain:up[1d]))
        for: 10s
        labels:
          severity: critical
        annotations:
          summary: No server can be scraped, so the state of the cluster is unknown.
          description: Run `ordain status --config FILE --check`. If the cluster is healthy, check the metrics ports.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainnotscraped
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
        expr: ordain_state{state="lost"} == 1
        labels:
          severity: critical
        annotations:
          summary: Server {{ $labels.server }} reports that a majority has lost its state.
          description: Do not stop any server yet. `ordain status` shows whether the other servers agree.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainorderlost
      - alert: OrdainRolledBack
        expr: ordain_rolled_back_from > 0
        labels:
          severity: critical
        annotations:
          summary: A client of server {{ $labels.server }} has seen a transaction that the cluster no longer has.
          description: The disks were rolled back. Stop the Tx hosts, and reconcile the participants.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainrolledback
      - alert: OrdainServerDown
        expr: ordain:up == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The server at {{ $labels.instance }} cannot be scraped.
          description: It may still be running. Check with `ordain status`, and do not stop another server.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainserverdown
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
        expr: ordain_safe_to_stop == 0 and ordain_servers > 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Server {{ $labels.server }} reports that it is not safe to stop a server.
          description: A server may be down, slow or catching up. `ordain status` names the cause.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainnotredundant
      - alert: OrdainOneWayLink
        expr: ordain_peer_silence_seconds < 1 and ordain_peer_deafness_seconds > 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Datagrams from server {{ $labels.server }} do not reach server {{ $labels.peer }}.
          description: The fault is one-way. Check the routes to server {{ $labels.peer }}, its firewall and its CPU.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainonewaylink
      - alert: OrdainClusterTimeWrong
        expr: >-
          max by (job, cluster, namespace) (abs(ordain_clock_majority_offset_seconds)) > 1
          or max by (job, cluster, namespace) (ordain_timestamp_lead_seconds) > 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Cluster time or the timestamps differ from most hosts' wall clocks by more than a second.
          description: Timestamps may not be the time of day. `ordain status` says how far they are off, and what to do.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainclustertimewrong
      - alert: OrdainWallClockWrong
        expr: >-
          abs(ordain_clock_offset_seconds) > 1
          and abs(ordain_clock_offset_seconds - ordain_clock_majority_offset_seconds) > 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The wall clock of server {{ $labels.server }} is off by more than a second.
          description: Check the time service on its host.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainwallclockwrong
      - alert: OrdainClockNotTrusted
        expr: ordain_clock_trusted == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Cluster time is not trusted at server {{ $labels.server }}.
          description: The order is still correct, but the failure timeout is doubled. The log gives the cause.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainclocknottrusted
      - alert: OrdainRefuses
        # A rate needs two scrapes, and one may fail. `for` is as long as the range, so one burst does not fire.
        expr: |
          sum by (job, cluster, namespace, server) (rate(ordain_refused_total[3m]))
            + sum by (job, cluster, namespace, server) (rate(ordain_turned_away_total[3m]))
            > 10 + 0.01 * sum by (job, cluster, namespace, server) (rate(ordain_stamped_total[3m]))
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: Server {{ $labels.server }} refuses {{ $value | humanize }} requests per second.
          description: That server's log gives the cause and the fix.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainrefuses
      - alert: OrdainDropsDatagrams
        expr: rate(ordain_kernel_drops_total[3m]) > 0
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: The kernel is dropping datagrams for server {{ $labels.server }}.
          description: Raise net.core.rmem_max and engine.socket_buffer, or give the server more CPU time.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaindropsdatagrams
      - alert: OrdainHostRefusesSends
        expr: ordain_peer_send_errno > 0 or ordain_client_send_errno > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The host of server {{ $labels.server }} refuses to send its datagrams.
          description: The server's log names the cause and the fix, such as a firewall rule or a route.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainhostrefusessends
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
      - alert: OrdainParticipantIdsNearLimit
        expr: |
          max by (job, cluster, namespace) (
            ordain_participant_ids_used / ordain_participant_ids_limit
          ) >= 0.8
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Clients use {{ $value | humanizePercentage }} of the participant ids.
          description: Raise ledger.participants before requests are refused.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainparticipantidsnearlimit
      - alert: OrdainPrincipalIdsNearLimit
        expr: |
          max by (job, cluster, namespace) (
            ordain_principal_ids_used / ordain_principal_ids_limit
          ) >= 0.8
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: One principal uses {{ $value | humanizePercentage }} of its participant ids.
          description: Raise ledger.participants or ledger.participants_share before requests are refused.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainprincipalidsnearlimit
      - alert: OrdainSessionsNearLimit
        expr: |
          max by (job, cluster, namespace) (
            ordain_sessions_used / ordain_sessions_limit
          ) >= 0.8
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Clients use {{ $value | humanizePercentage }} of the sessions.
          description: Raise ledger.sessions before requests are refused.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainsessionsnearlimit
      - alert: OrdainPrincipalSessionsNearLimit
        expr: |
          max by (job, cluster, namespace) (
            ordain_principal_sessions_used / ordain_principal_sessions_limit
          ) >= 0.8
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: One principal uses {{ $value | humanizePercentage }} of its sessions.
          description: Raise ledger.sessions_per_key before requests are refused.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainprincipalsessionsnearlimit
      - alert: OrdainRetentionShort
        # 0 means that no record was dropped yet. An archive that works or starts answers the later retries.
        expr: |
          min by (job, cluster, namespace) (
            0 < ordain_retention_seconds < 2 * ordain_retention_least_seconds
              unless on (job, cluster, namespace) (ordain_archive_state == 1 or ordain_archive_state == 4)
          )
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Records are kept for only {{ $value | humanize }} s.
          description: "`ordain status` names the setting to raise. No archive is working, so late retries may fail."
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainretentionshort
      - alert: OrdainBacklogNearQuota
        expr: |
          max by (job, cluster, namespace, participant, cursor) (
            ordain_backlog_bytes / ordain_backlog_quota_bytes
          ) >= 0.8
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ if eq $labels.participant "all" }}The reader of the whole order{{ else -}}
            Participant {{ $labels.participant }}{{ end }}{{ with $labels.cursor }} (cursor {{ . }}){{ end }}
            has used {{ $value | humanizePercentage }} of its quota.
          description: Let it catch up. `ordain status` says whether its quota or the archives are the limit.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainbacklognearquota
      - alert: OrdainBacklogged
        expr: max by (job, cluster, namespace, participant, cursor) (ordain_backlog_full) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ if eq $labels.participant "all" }}Transactions are refused because a reader of the whole order is behind.
            {{- else }}Transactions that name participant {{ $labels.participant }} are refused.{{ end }}
          description: >-
            Its backlog is full{{ with $labels.cursor }} because of cursor {{ . }}{{ end }}. Start the reader, raise its
            quota, or remove it if it is gone for good.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainbacklogged
      - alert: OrdainArchiveFilling
        expr: ordain_archive_needed_bytes / ordain_archive_limit_bytes > 0.5
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Cursors need {{ $value | humanizePercentage }} of the archive of server {{ $labels.server }}.
          description: Let the oldest cursor in `ordain participant list` catch up, remove it, or raise archive.size.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchivefilling
      - alert: OrdainArchiveStopped
        # It is full, has failed, or waits for its disk.
        expr: ordain_archive_state > 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: The archive of server {{ $labels.server }} has stopped storing transactions.
          description: Its log and `ordain status` say why. Without a majority of archives, backlogs fill up.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchivestopped
      - alert: OrdainArchivesStalled
        expr: max by (job, cluster, namespace) (max_over_time(ordain_archive_stall_seconds[5m])) >= 30
        labels:
          severity: critical
        annotations:
          summary: No archive has kept up for 30 s, so the archives will have a gap.
          description: Check the disks of archive.dir on all servers.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchivesstalled
      - alert: OrdainArchiveHole
        # The label `first` lets you silence one hole, and still hear of the next. Five minutes outlast a restart.
        expr: |
          max by (job, cluster, namespace) (max_over_time(ordain_archive_hole_last[5m]))
            * on (job, cluster, namespace) group_right
          count_values by (job, cluster, namespace) (
            "first", max by (job, cluster, namespace) (max_over_time(ordain_archive_hole_first[5m])) > 0
          )
        labels:
          severity: critical
        annotations:
          summary: All archives are missing order numbers {{ $labels.first }} to {{ $value | printf "%.0f" }}.
          description: >-
            A restore cannot get past this gap. Take a new backup and silence this alert, or copy the missing files into
            archive.dir. The alert clears when the files before the gap have expired.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchivehole
      - alert: OrdainArchiveLacksNeeded
        expr: max by (job, cluster, namespace) (ordain_archive_lacks_needed) == 1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: A cursor needs transactions that no archive has.
          description: Turn the archives on again, or copy their files into archive.dir.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchivelacksneeded
      - alert: OrdainArchiveNotRedundant
        expr: max by (job, cluster, namespace) (ordain_archive_custody) == 2
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Fewer than a majority of the archives have all the transactions that cursors need.
          description: Do not erase any server. `ordain status` names the archives that have them.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchivenotredundant
      - alert: OrdainArchiveShortened
        # The second line is for a new target that has counted before its first scrape.
        expr: |
          increase(ordain_archive_deleted_unasked_total[1h]) > 0
            or (ordain_archive_deleted_unasked_total > 0 unless ordain_archive_deleted_unasked_total offset 1h)
        labels:
          severity: warning
        annotations:
          summary: The archive of server {{ $labels.server }} has lost files before reaching its size or age limit.
          description: Its disk is nearly full, or somebody has deleted them. Its log says which.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchiveshortened
      - alert: OrdainArchiveUnreadable
        expr: ordain_archive_unreadable > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: Server {{ $labels.server }} cannot read a file of its archive.
          description: Its log names the file. Check the owner and the mode.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchiveunreadable
      - alert: OrdainArchiveDamaged
        # The second line is for a new target that has counted before its first scrape.
        expr: |
          increase(ordain_archive_damaged_total[1h]) > 0
            or (ordain_archive_damaged_total > 0 unless ordain_archive_damaged_total offset 1h)
        labels:
          severity: warning
        annotations:
          summary: Server {{ $labels.server }} has found a damaged file in its archive.
          description: Check its disk. The server fetches the transactions again if another archive has them.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainarchivedamaged
      - alert: OrdainParticipantLags
        # A replica's own cursor shows its lag. The one for its votes stays a few behind, even while it is idle.
        expr: |
          max by (job, cluster, namespace, participant, cursor) (
            ordain_backlog_age_seconds{cursor!~"(stopped|votes)[.].*"}
          ) > 300
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ if eq $labels.participant "all" }}The reader of the whole order{{ else -}}
            Participant {{ $labels.participant }}{{ end }}{{ with $labels.cursor }} (cursor {{ . }}){{ end }}
            is {{ $value | humanizeDuration }} behind.
          description: Check that it is running, and that it acknowledges what it has applied.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainparticipantlags
      - alert: OrdainReplicaStopped
        # The cursor stopped.NAME marks a replica that has stopped, or that a peer's decline has overruled lately.
        expr: |
          group by (job, cluster, namespace, participant, replica) (
            label_replace(
              ordain_backlog_transactions{participant!="all", cursor=~"stopped[.].*"},
              "replica", "$1", "cursor", "stopped[.](.*)"
            )
          )
        labels:
          severity: critical
        annotations:
          summary: >-
            Replica {{ $labels.replica }} of participant {{ $labels.participant }} has stopped or was overruled.
          description: >-
            Fix the cause that its log gives. If it has stopped, restart it, from a copy of a peer's data if its own
            data differs.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainreplicastopped
      - alert: OrdainServiceStandsStill
        # The series exists once a call has waited for 10 s, and no replica has moved.
        expr: max by (job, cluster, namespace, participant) (ordain_standstill_seconds) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Service {{ $labels.participant }} is stalled, so its calls get no results.
          description: Run `ordain participant list`. It names the shard or replica that the service waits for.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainservicestandsstill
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
      - alert: OrdainDiskStalls
        expr: ordain_stats_file_age_seconds > 2
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The disk of server {{ $labels.server }} is not accepting writes.
          description: Ordering needs the disk only for a journal. Keep the server running, and check the disk.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaindiskstalls
      - alert: OrdainSecondProcess
        expr: max by (job, cluster, namespace, peer, address) (ordain_second_process) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: A second process at {{ $labels.address }} claims to be server {{ $labels.peer }}.
          description: It cannot join. Give it its own id, or its own key if it belongs to another cluster.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainsecondprocess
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
      - alert: OrdainDiskCostsVote
        # 3: stalled; 4: failed.
        expr: ordain_journal_state >= 3
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Server {{ $labels.server }} cannot vote because of its disk.
          description: >-
            Keep all servers running, and fix the disk; only then restart. If most journals have failed, run
            `ordain stop --all` and start all servers again. If fewer have failed, restart each affected server, using
            SIGTERM so that it saves its state.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaindiskcostsvote
      - alert: OrdainDiskSlow
        expr: |
          quantile_over_time(0.5, ordain_journal_unsynced_seconds[3m]) > 1
            and ordain_journal_state < 3
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Server {{ $labels.server }} votes late, because its disk is slow.
          description: Keep all servers running, and fix the disk.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaindiskslow
      - alert: OrdainPowerCutNotSurvived
        # Silent while the journal is off everywhere.
        expr: |
          max by (job, cluster, namespace) (ordain_survives_power_cut) == 0
            and max by (job, cluster, namespace) (ordain_journal_state) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: A power cut of all servers would lose the order.
          description: A majority needs up-to-date journals. `ordain status` shows which servers do not have one.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainpowercutnotsurvived
      - alert: OrdainHeirWaits
        expr: ordain_heir == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Server {{ $labels.server }} has restarted from its journal, and is waiting for the others.
          description: Do not run `ordain new-instance`. Start the servers that `ordain status` names.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainheirwaits
      - alert: OrdainKeysDiffer
        expr: |
          count by (job, cluster, namespace) (
            count_values by (job, cluster, namespace) ("digest", ordain_keyring_digest)
          ) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The servers have different keys or revocations.
          description: Copy the newest key file to every host, and reload. `ordain status` names the servers.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainkeysdiffer
      - alert: OrdainRightsDiffer
        expr: |
          count by (job, cluster, namespace, right) (
            count_values by (job, cluster, namespace, right) ("digest", ordain_rights_digest)
          ) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The servers differ in {{ $labels.right }}.allowed.
          description: Copy the newest configuration to every host, and reload. `ordain status` names the servers.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainrightsdiffer
      - alert: OrdainOutcomesDiffer
        expr: sum by (job, cluster, namespace) (increase(ordain_outcomes_differed_total[10m])) > 0
        labels:
          severity: critical
        annotations:
          summary: Replicas of a participant gave different outcomes.
          description: Stop the wrong replica, and rebuild it from a peer. `ordain status` names the participant.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainoutcomesdiffer
      - alert: OrdainKeyFileRefused
        expr: ordain_key_file_refused == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The key file of server {{ $labels.server }} is invalid or out of date.
          description: Its log says why. Copy the newest key file there, and reload.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainkeyfilerefused
      - alert: OrdainStandbyLags
        # Only its name tells a standby's cursor from that of another reader of the whole order.
        expr: |
          max by (job, cluster, namespace, cursor) (
            ordain_backlog_age_seconds{participant="all",cursor=~"(site|standby).*"}
          ) > 10
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The standby {{ $labels.cursor }} is {{ $value | humanizeDuration }} behind.
          description: A failover would lose that much. Check the follower's log, and the link between the sites.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainstandbylags
      - alert: OrdainStandbyGone
        # A cursor is remembered for a day. Other alerts cover a cluster that does not order, or is not scraped.
        expr: |
          group by (job, cluster, namespace, cursor) (
            last_over_time(ordain_backlog_age_seconds{participant="all",cursor=~"(site|standby).*"}[1d])
          )
          unless on (job, cluster, namespace, cursor) ordain_backlog_age_seconds{participant="all"}
          and on (job, cluster, namespace) ordain_orders == 1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: The cluster no longer has the cursor of the standby {{ $labels.cursor }}.
          description: The standby is out of date, and participants behind it are waiting. Start its follower.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordainstandbygone
      - alert: OrdainStandbyDown
        # This alert and the next need node_exporter's systemd collector on the standby's host.
        expr: max_over_time(node_systemd_unit_state{name=~"ordain-standby@.+",state="active"}[3m]) == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: The follower {{ $labels.name }} at {{ $labels.instance }} is not running.
          description: Check its log, and start it. After a failover, it watches for the first site's return.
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
        # Probes of /ready count too, since they show an outage even while no program makes requests.
        expr: |
          sum by (job, cluster, namespace, instance) (rate(ordain_gateway_requests_total{status=~"5.."}[3m]))
            > 0.05 * sum by (job, cluster, namespace, instance) (
              rate(ordain_gateway_requests_total{route!~"live|metrics|openapi|unknown"}[3m])
            )
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: The gateway at {{ $labels.instance }} fails more than 5 % of its requests.
          description: The `code` label of its request metrics names the cause. Begin with `ordain status`.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaingatewayfails
      - alert: OrdainGatewayRefuses
        expr: |
          sum by (job, cluster, namespace, instance) (rate(ordain_gateway_requests_total{status=~"429"}[3m]))
            > 0.05 * sum by (job, cluster, namespace, instance) (
              rate(ordain_gateway_requests_total{route!~"live|metrics|openapi|unknown"}[3m])
            )
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: The gateway at {{ $labels.instance }} refuses more than 5 % of its requests.
          description: The `code` label of its request metrics says whether the gateway or the cluster is full.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaingatewayrefuses
      - alert: OrdainGatewayDenies
        expr: |
          sum by (job, cluster, namespace, instance) (rate(ordain_gateway_requests_total{status=~"401|403"}[3m])) > 0
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: The gateway at {{ $labels.instance }} keeps denying requests.
          description: A program has the wrong secret, or the gateway's key is missing a right.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaingatewaydenies
      - alert: OrdainGatewayNearLimit
        expr: |
          ordain_gateway_connections / ordain_gateway_connections_max >= 0.8
            or ordain_gateway_requests_in_flight / ordain_gateway_requests_in_flight_max >= 0.8
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The gateway at {{ $labels.instance }} is near its limit of connections or requests.
          description: Add a gateway, or find the program that is using them up.
          runbook_url: file:///usr/share/doc/ordain/operate/alerts.md#ordaingatewaynearlimit
