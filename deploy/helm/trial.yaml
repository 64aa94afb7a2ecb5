# Values for a trial on one small machine, such as minikube with two CPUs:  helm install ... -f deploy/helm/trial.yaml
onePerMachine: false
resources:
  requests: {cpu: 200m, memory: 512Mi}
  limits: {memory: 512Mi}
