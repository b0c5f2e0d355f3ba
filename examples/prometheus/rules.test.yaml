# promtool test rules rules.test.yaml
# Each fault begins in minute 20. Its alert must be silent until its wait is over, and then fire once.
rule_files: [rules.yaml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - series: up{job="holdfast", instance="a"}
        values: 1+0x19 0+0x20
      - series: up{job="holdfast", instance="b"}
        values: 1+0x40
    alert_rule_test:
      - { alertname: HoldfastNodeDown, eval_time: 21m, exp_alerts: [] }
      - alertname: HoldfastNodeDown
        eval_time: 22m
        exp_alerts:
          - exp_labels: { job: holdfast, severity: warning, instance: a }
            exp_annotations:
              summary: "a cannot be scraped"
              description: "Check the process, and the token that Prometheus sends."

  - interval: 1m
    input_series:
      - series: up{job="holdfast", instance="a"}
        values: 1+0x19 0+0x20
      - series: up{job="holdfast", instance="b"}
        values: 0+0x40
    alert_rule_test:
      - { alertname: HoldfastClusterDown, eval_time: 20m, exp_alerts: [] }
      - alertname: HoldfastClusterDown
        eval_time: 21m
        exp_alerts:
          - exp_labels: { job: holdfast, severity: critical }
            exp_annotations:
              summary: "No node can be scraped"
              description: "No other holdfast alert about this cluster's state can fire."

  - interval: 1m
    input_series:
      - series: holdfast_status_level{job="holdfast", instance="a"}
        values: 1+0x19 2+0x20
      - series: holdfast_status_level{job="holdfast", instance="b"}
        values: 1+0x19 2+0x20
    alert_rule_test:
      - { alertname: HoldfastUsersAffected, eval_time: 21m, exp_alerts: [] }
      - alertname: HoldfastUsersAffected
        eval_time: 22m
        exp_alerts:
          - exp_labels: { job: holdfast, severity: critical }
            exp_annotations:
              summary: "Answers are inexact or old, or rows are refused"
              description: "`holdfast status` names the cause."

  - interval: 1m
    input_series:
      - series: holdfast_status_level{job="holdfast", instance="a"}
        values: 0+0x19 1+0x20
      - series: holdfast_status_level{job="holdfast", instance="b"}
        values: 0+0x19 1+0x20
    alert_rule_test:
      - { alertname: HoldfastUnhealthy, eval_time: 34m, exp_alerts: [] }
      - alertname: HoldfastUnhealthy
        eval_time: 35m
        exp_alerts:
          - exp_labels: { job: holdfast, severity: warning }
            exp_annotations:
              summary: "The cluster has been unhealthy for 15 minutes"
              description: "`holdfast status` names the cause."

  - interval: 1m
    input_series:
      - series: holdfast_has_active_master{job="holdfast", instance="a"}
        values: 1+0x19 0+0x20
      - series: holdfast_has_active_master{job="holdfast", instance="b"}
        values: 0+0x40
    alert_rule_test:
      - { alertname: HoldfastNoActiveMaster, eval_time: 20m, exp_alerts: [] }
      - alertname: HoldfastNoActiveMaster
        eval_time: 21m
        exp_alerts:
          - exp_labels: { job: holdfast, severity: critical }
            exp_annotations:
              summary: "No master is active"
              description: "Failed nodes are not replaced. Start a majority of the masters."

  - interval: 1m
    input_series:
      - series: holdfast_answers_age_seconds{job="holdfast", instance="a"}
        values: 60+0x19 61+0x20
      - series: holdfast_answers_age_seconds{job="holdfast", instance="b"}
        values: 60+0x19 61+0x20
    alert_rule_test:
      - { alertname: HoldfastAnswersOld, eval_time: 24m, exp_alerts: [] }
      - alertname: HoldfastAnswersOld
        eval_time: 25m
        exp_alerts:
          - exp_labels: { job: holdfast, severity: warning }
            exp_annotations:
              summary: "Answers are more than a minute old"
              description: "`holdfast status --partitions` shows which partitions are behind."

  - interval: 1m
    input_series:
      - series: holdfast_source_lag_seconds{job="holdfast", instance="a", source="shop"}
        values: 1+0x19 Inf Inf Inf Inf Inf Inf
      - series: holdfast_source_lag_seconds{job="holdfast", instance="b", source="shop"}
        values: 1+0x19 Inf Inf Inf Inf Inf Inf
    alert_rule_test:
      - { alertname: HoldfastSourceLagging, eval_time: 24m, exp_alerts: [] }
      - alertname: HoldfastSourceLagging
        eval_time: 25m
        exp_alerts:
          - exp_labels: { job: holdfast, severity: warning, source: shop }
            exp_annotations:
              summary: "Source shop is more than a minute behind"
              description: "It must catch up before the database deletes its binlog. See docs/databases.md."

  - interval: 1m
    input_series:
      - series: holdfast_tier_mode{job="holdfast", instance="a", tier="kv"}
        values: 0+0x19 1+0x20
      - series: holdfast_tier_mode{job="holdfast", instance="b", tier="kv"}
        values: 0+0x19 1+0x20
    alert_rule_test:
      - { alertname: HoldfastTierDegraded, eval_time: 24m, exp_alerts: [] }
      - alertname: HoldfastTierDegraded
        eval_time: 25m
        exp_alerts:
          - exp_labels: { job: holdfast, severity: warning, tier: kv }
            exp_annotations:
              summary: "Tier kv is degraded or recovering"
              description: "`holdfast doctor` tests the connection. See docs/outages.md."

  - interval: 1m
    input_series:
      - series: holdfast_incidents_open{job="holdfast", instance="a"}
        values: 0+0x19 1+0x20
      - series: holdfast_incidents_open{job="holdfast", instance="b"}
        values: 0+0x19 1+0x20
    alert_rule_test:
      - { alertname: HoldfastIncidentOpen, eval_time: 34m, exp_alerts: [] }
      - alertname: HoldfastIncidentOpen
        eval_time: 35m
        exp_alerts:
          - exp_labels: { job: holdfast, severity: warning }
            exp_annotations:
              summary: "An incident has been open for 15 minutes"
              description: "`holdfast status` lists the incidents."

  - interval: 1m
    input_series:
      - series: holdfast_changes_shed_total{job="holdfast", instance="a"}
        values: 7+0x19 8+0x20
      - series: holdfast_changes_shed_total{job="holdfast", instance="b"}
        values: 7+0x19 8+0x20
    alert_rule_test:
      - { alertname: HoldfastRowsRefused, eval_time: 19m, exp_alerts: [] }
      - alertname: HoldfastRowsRefused
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: holdfast, severity: warning }
            exp_annotations:
              summary: "Gates refuse rows while mq is degraded"
              description: "Clients must send them again. Restore mq, or raise [gate] direct_rate."

  - interval: 1m
    input_series:
      - series: holdfast_query_rejected_total{job="holdfast", instance="a"}
        values: 0+0x19 600+600x20
      - series: holdfast_query_rejected_total{job="holdfast", instance="b"}
        values: 0+0x19 600+600x20
    alert_rule_test:
      - { alertname: HoldfastQueriesRefused, eval_time: 29m, exp_alerts: [] }
      - alertname: HoldfastQueriesRefused
        eval_time: 30m
        exp_alerts:
          - exp_labels: { job: holdfast, severity: warning }
            exp_annotations:
              summary: "Limits refuse more than one query a second"
              description: "`holdfast queries` shows the load. The limits are in [query]."

  - interval: 1m
    input_series:
      - series: holdfast_answer_differences_total{job="holdfast", instance="a"}
        values: 7+0x19 8+0x20
      - series: holdfast_answer_differences_total{job="holdfast", instance="b"}
        values: 7+0x19 8+0x20
    alert_rule_test:
      - { alertname: HoldfastAnswersDiffer, eval_time: 19m, exp_alerts: [] }
      - alertname: HoldfastAnswersDiffer
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: holdfast, severity: critical }
            exp_annotations:
              summary: "Two tiers gave different answers to one query"
              description: "`holdfast status` shows the incident."

  - interval: 1m
    input_series:
      - series: holdfast_actor_restarts_total{job="holdfast", instance="a"}
        values: 7+0x19 8+0x20
      - series: holdfast_actor_restarts_total{job="holdfast", instance="b"}
        values: 7+0x40
    alert_rule_test:
      - { alertname: HoldfastComponentCrashed, eval_time: 19m, exp_alerts: [] }
      - alertname: HoldfastComponentCrashed
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: holdfast, severity: warning, instance: a }
            exp_annotations:
              summary: "A part of a crashed and was restarted"
              description: "The node's log has the reason."

  # Service discovery finds no node at all.
  - interval: 1m
    alert_rule_test:
      - alertname: HoldfastClusterDown
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: "No node can be scraped"
              description: "No other holdfast alert about this cluster's state can fire."
