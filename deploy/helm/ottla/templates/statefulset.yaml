{{- $name := include "ottla.name" . }}
{{- $voters := list }}
{{- $bootstrap := list }}
{{- range $id := until (int .Values.controllers) }}
  {{- $host := printf "%s-%d.%s" $name $id (include "ottla.domain" $) }}
  {{- $voters = append $voters (printf "%d@%s:9093" $id $host) }}
  {{- $bootstrap = append $bootstrap (printf "%s:9094" $host) }}
{{- end -}}
# One StatefulSet for all racks and roles: Kubernetes would update several at the same time.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- include "ottla.metadata" . | nindent 2 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ int .Values.brokers }}
  # No pod gets ready without a majority of the controllers. Updates still take one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "ottla.labels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (include "ottla.labels" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      annotations:
        {{- $files := (include (print .Template.BasePath "/configmap.yaml") . | fromYaml).data }}
        # A changed file restarts the pods, but a new machine in the list of racks does not.
        checksum/config: {{ omit $files "racks" | toJson | sha256sum | quote }}
        {{- if and (eq (include "ottla.scheme" .) "https") (not (hasKey .Values.podAnnotations "prometheus.io/scheme")) }}
        prometheus.io/scheme: https
        {{- end }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      # The wait of preStop, and then --shutdown-grace.
      terminationGracePeriodSeconds: {{ add .Values.stopWaitSeconds 45 }}
      securityContext: {{ toJson .Values.podSecurityContext }}
      {{- range $key := list "imagePullSecrets" "serviceAccountName" "priorityClassName" "nodeSelector" "tolerations" }}
      {{- with get $.Values $key }}
      {{ $key }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      {{- if .Values.onePodPerNode }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "ottla.labels" . | nindent 18 }}
      {{- end }}
      {{- if .Values.racks.enabled }}
      topologySpreadConstraints:
        - topologyKey: {{ .Values.racks.topologyKey | quote }}
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels:
              {{- include "ottla.labels" . | nindent 14 }}
      {{- end }}
      containers:
        - name: ottla
          image: {{ printf "%s:%s" .Values.image.repository .Values.image.tag | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [sh, /etc/ottla/config/start.sh]
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: NODE_NAME
              valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
            - name: HOST_IP
              valueFrom: { fieldRef: { fieldPath: status.hostIP } }
            - name: RACK_LABEL
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['{{ .Values.racks.topologyKey }}']" } }
            - name: OTTLA_NODE_ID
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } }
            # These three are not in the ConfigMap, which a refused upgrade would still change.
            - { name: CONTROLLERS, value: {{ len $voters | quote }} }
            - { name: OTTLA_CONTROLLER_QUORUM_VOTERS, value: {{ join "," $voters | quote }} }
            - { name: OTTLA_CLUSTER_ID, value: {{ .Values.clusterId | quote }} }
            - { name: OTTLA_BROKERS, value: {{ join "," $bootstrap | quote }} }
            - { name: OTTLA_COMMAND_CONFIG, value: /etc/ottla/config/client.properties }
            {{- if .Values.security.enabled }}
            - name: ADMIN_PASSWORD
              valueFrom: { secretKeyRef: { name: {{ .Values.security.adminSecret | quote }}, key: password } }
            - name: METRICS_PASSWORD
              valueFrom: { secretKeyRef: { name: {{ include "ottla.metricsSecret" . | quote }}, key: password } }
            {{- end }}
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - { name: kafka, containerPort: 9092 }
            - { name: controller, containerPort: 9093 }
            - { name: internal, containerPort: 9094 }
            - { name: http, containerPort: 8092 }
            {{- if (.Values.schemaRegistry).enabled }}
            - { name: registry, containerPort: 8081 }
            {{- end }}
            {{- if .Values.external.enabled }}
            - { name: external, containerPort: 9095 }
            {{- end }}
          livenessProbe:
            httpGet: { path: /livez, port: http, scheme: {{ include "ottla.scheme" . | upper }} }
            timeoutSeconds: 5
          # The update and the disruption budget wait for this.
          readinessProbe:
            httpGet: { path: /readyz/caught-up, port: http, scheme: {{ include "ottla.scheme" . | upper }} }
            periodSeconds: 5
            timeoutSeconds: 5
          # For a replica of another pod that fell behind after that pod got ready.
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - |
                    ottla cluster can-stop $OTTLA_NODE_ID --wait={{ int .Values.stopWaitSeconds }}s --ignore-unreplicated &
                    # If DNS works but lacks the Service, the whole cluster is being removed, and no wait helps.
                    misses=0
                    while kill -0 $! 2>/dev/null; do
                      if ! getent hosts {{ include "ottla.domain" . }} && getent hosts kubernetes.default.svc; then
                        misses=$((misses + 1))
                      else
                        misses=0
                      fi >/dev/null
                      if [ $misses = 3 ]; then kill $!; exit 0; fi
                      sleep 1
                    done
                    wait $!
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/ottla }
            - { name: config, mountPath: /etc/ottla/config }
            {{- if .Values.security.enabled }}
            - { name: tls, mountPath: /etc/ottla/tls }
            {{- end }}
            {{- with .Values.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: config
          configMap: { name: {{ include "ottla.configMap" . }} }
        {{- if .Values.security.enabled }}
        - name: tls
          secret: { secretName: {{ .Values.security.tlsSecret | quote }} }
        {{- end }}
        {{- with .Values.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
        # Kubernetes refuses to change this part. So it stops an upgrade that would split the cluster.
        annotations:
          ottla/cluster-id: {{ .Values.clusterId | quote }}
          ottla/controllers: {{ len $voters | quote }}
          ottla/security: {{ .Values.security.enabled | quote }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.storage.size | quote }} }
