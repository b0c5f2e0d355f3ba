# Each cluster is one job, whose name begins with "holdfast". Every node exports the state of the whole cluster, so
# those rules aggregate by job and fire once.
groups:
  - name: holdfast
    rules:
      - alert: HoldfastNodeDown
        expr: up{job=~"holdfast.*"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          description: "Check the process, and the token that Prometheus sends."

      - alert: HoldfastClusterDown
        expr: max by (job) (up{job=~"holdfast.*"}) == 0 or absent(up{job=~"holdfast.*"})
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No node can be scraped"
          description: "No other holdfast alert about this cluster's state can fire."

      - alert: HoldfastUsersAffected
        expr: max by (job) (holdfast_status_level) == 2
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Answers are inexact or old, or rows are refused"
          description: "`holdfast status` names the cause."

      # Includes red, so that a change between amber and red does not restart the wait.
      - alert: HoldfastUnhealthy
        expr: max by (job) (holdfast_status_level) >= 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The cluster has been unhealthy for 15 minutes"
          description: "`holdfast status` names the cause."

      - alert: HoldfastNoActiveMaster
        expr: max by (job) (holdfast_has_active_master) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No master is active"
          description: "Failed nodes are not replaced. Start a majority of the masters."

      # An unknown age or lag is infinite, so it fires, too.
      - alert: HoldfastAnswersOld
        expr: max by (job) (holdfast_answers_age_seconds) > 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Answers are more than a minute old"
          description: "`holdfast status --partitions` shows which partitions are behind."

      - alert: HoldfastSourceLagging
        expr: max by (job, source) (holdfast_source_lag_seconds) > 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Source {{ $labels.source }} is more than a minute behind"
          description: "It must catch up before the database deletes its binlog. See docs/databases.md."

      # Waits longer than a drill takes.
      - alert: HoldfastTierDegraded
        expr: max by (job, tier) (holdfast_tier_mode) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Tier {{ $labels.tier }} is degraded or recovering"
          description: "`holdfast doctor` tests the connection. See docs/outages.md."

      - alert: HoldfastIncidentOpen
        expr: max by (job) (holdfast_incidents_open) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "An incident has been open for 15 minutes"
          description: "`holdfast status` lists the incidents."

      - alert: HoldfastRowsRefused
        expr: sum by (job) (rate(holdfast_changes_shed_total[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "Gates refuse rows while mq is degraded"
          description: "Clients must send them again. Restore mq, or raise [gate] direct_rate."

      - alert: HoldfastQueriesRefused
        expr: sum by (job) (rate(holdfast_query_rejected_total[2m])) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Limits refuse more than one query a second"
          description: "`holdfast queries` shows the load. The limits are in [query]."

      - alert: HoldfastAnswersDiffer
        expr: sum by (job) (increase(holdfast_answer_differences_total[15m])) > 0
        labels: { severity: critical }
        annotations:
          summary: "Two tiers gave different answers to one query"
          description: "`holdfast status` shows the incident."

      - alert: HoldfastComponentCrashed
        expr: increase(holdfast_actor_restarts_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "A part of {{ $labels.instance }} crashed and was restarted"
          description: "The node's log has the reason."
