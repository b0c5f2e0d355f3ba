global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [rules.yaml]

scrape_configs:
  # One job for each cluster. The rules expect a name that begins with "holdfast".
  - job_name: holdfast
    # A token with the scope `monitor`. Leave this out if holdfast has no tokens.
    authorization:
      credentials_file: holdfast.token
    # The --http address of every node: each has its own counters.
    static_configs:
      - targets: ["127.0.0.1:7070"]
    # For examples/kubernetes, instead:
    # kubernetes_sd_configs:
    #   - { role: pod, namespaces: { names: [holdfast] }, selectors: [{ role: pod, label: app=holdfast }] }
    # relabel_configs:
    #   - { source_labels: [__meta_kubernetes_pod_container_port_name], regex: http, action: keep }
    #   - { source_labels: [__meta_kubernetes_pod_name], target_label: instance }
