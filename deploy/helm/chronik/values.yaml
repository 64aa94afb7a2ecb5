# See docs/operations/kubernetes.md.
replicas:  # default: as many as run now; if none runs, one for each volume claim, and at least 3
moveDataOnScaleDown: true  # a pod that a lower `replicas` removes first moves its data away; you need the right to create a Role

image:
  repository: ""  # required: build deploy/Dockerfile, and push it to a registry of yours
  tag: ""  # default: the chart's appVersion
  pullPolicy: IfNotPresent
  pullSecrets: []

storage:
  size: 20Gi  # it can grow, if the storage class allows that
  className: ""

# A node uses about one core. Its memory budget is a quarter of the limit, which must be at least 512Mi.
resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 2Gi}

# Kafka's settings, such as `num.partitions: 6`, and Chronik's keys, such as `cluster.storage.wal_profile: low`.
kafka: {}
config: {}
# Further variables of the container. Pass passwords and CHRONIK_ADMIN_TOKEN this way, from a Secret.
env: []
envFrom: []
# Further volumes of each pod, such as key stores, and where the node sees them.
extraVolumes: []
extraVolumeMounts: []

# The listener for clients in the Kubernetes cluster: PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL.
protocol: PLAINTEXT

external:
  type: ""  # NodePort or LoadBalancer makes one service for each pod
  protocol: PLAINTEXT
  hosts: []  # the name that clients get for each pod; default with NodePort: the address of its machine
  firstNodePort: 30092  # that of pod 0; the next pod has the next port
  annotations: {}
  sourceRanges: []  # networks that may use a LoadBalancer

tls:
  secretName: ""  # a Secret with tls.crt, tls.key and ca.crt; for the Raft port, the admin port and listeners with SSL

schemaRegistry:
  enabled: false  # on port 8081
restProxy:
  enabled: false  # on port 8082

# The bucket for tiered topics and the continuous backup.
remote:
  url: ""  # such as s3://bucket/prefix; each cluster needs its own prefix
  endpoint: ""  # for a store other than Amazon's
  region: ""
  keys:  # for s3://; without a Secret, the role of the service account or of the machine applies
    secretName: ""
    accessKey: AWS_ACCESS_KEY_ID  # the names of the two entries in the Secret
    secretKey: AWS_SECRET_ACCESS_KEY
  backupInterval: ""  # such as 60s
  backupKeep: ""  # such as 7d; default: one day
  restoreFrom: ""  # the URL of a backup with which a new cluster begins; remove it afterwards
  restoreAt: ""  # with restoreFrom: take the newest backup at or before this time, such as "2026-12-17T09:30Z"
  takeOver: false  # with restoreFrom: lock the old cluster out of that URL
  allowPartial: false  # with restoreFrom, instead of takeOver: go on without missing or damaged objects

rack:
  # Where a pod finds its zone. `pod`: its own label, which Kubernetes sets from 1.35 on. `node`: its machine's, which needs a ClusterRole.
  from: pod  # pod, node or none

onePerMachine: true  # false for a trial on fewer machines than replicas
updateStrategy: RollingUpdate  # OnDelete: an upgrade restarts no pod; each changes when you delete it
stopWaitSeconds: 3600  # how long a pod that must stop serves on while partitions would lose their majority; 0: it stops at once
minReadySeconds: 30  # a further pause between two pods in an upgrade, from Kubernetes 1.35 on
clusterDomain: cluster.local
ipFamilyPolicy: ""  # of the services; PreferDualStack for both IPv4 and IPv6
serviceAccountAnnotations: {}  # such as the role for the bucket
podSecurityContext: {runAsUser: 10001, runAsGroup: 10001, fsGroup: 10001}
podAnnotations: {}
podLabels: {}  # such as azure.workload.identity/use: "true"
nodeSelector: {}
tolerations: []
