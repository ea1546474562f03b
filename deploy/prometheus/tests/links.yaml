# An alert about a node that is down links to the runbook on a node that is up.
rule_files: [../alerts.yaml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="annulus", instance="10.0.0.1:8080"}', values: 0x20 }
      - { series: 'up{job="annulus", instance="10.0.0.2:8080"}', values: 1x20 }
      - { series: 'up{job="other", instance="10.0.0.0:9100"}', values: 1x20 }
    alert_rule_test:
      - eval_time: 20m
        alertname: AnnulusNodeDown
        exp_alerts:
          - exp_labels: { job: annulus, instance: "10.0.0.1:8080", severity: critical }
            exp_annotations:
              summary: 10.0.0.1:8080 is down or unreachable.
              description: Only 0% of the scrapes of 10.0.0.1:8080 succeeded in the last ten minutes.
              runbook: annulus explain AnnulusNodeDown
              runbook_url: http://10.0.0.2:8080/explain/AnnulusNodeDown
