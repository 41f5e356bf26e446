# A job whose runs never overlap. concurrencyPolicy alone does not cover a job that is
# started by hand, or a pod that still runs on an unreachable node.
#
# Apply role.yaml first. The image needs dlm and your program.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: report
spec:
  schedule: "*/5 * * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 0
      template:
        spec:
          serviceAccountName: dlm-locks
          restartPolicy: Never
          containers:
            - name: report
              image: registry.example.com/report
              # A run that finds the lock held is skipped, and counts as a success.
              command: [dlm, run, --no-wait, -E, "0", --ttl, 30s, report, --, /usr/local/bin/report]
              env:
                - {name: DLM_BACKEND, value: "kubernetes://"}
