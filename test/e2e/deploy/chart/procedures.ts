// Follows the procedures of the Kubernetes guide while applications run. Each test continues with the mesh that the
// previous one left. The production scenario covers upgrades, shrinking, a lost volume, tokens and a restore.
import { X509Certificate } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { describe, expect, test } from "vitest";
import { POLL, type serverTests, TIMEOUT_MS } from "../servers/server-tests.js";
import { PORTS } from "../servers/servers.js";
import { decoded } from "./kubelet.js";
import { type MetricsEndpoint, objectsIn, PODS, type Release, type SecretKey } from "./release.js";

/** Starts with the three pods of a new release, and leaves four. */
export function describeProcedures(release: Release, tests: ReturnType<typeof serverTests>): void {
  const { servers, expectNothingLost, expectFullService } = tests;
  const waitUntilMeshReady = () => release.taskmesh(PODS[0], "status", "--wait-ready");
  /** What has happened to the pods since the last call, other than starts. */
  const takeTroubles = () =>
    release.takeEvents().filter((event) => !/ (created|ready)$/.test(event));

  describe("the chart's pods", { timeout: TIMEOUT_MS }, () => {
    test("run on read-only files, and take backups", async () => {
      await expect.poll(() => release.exec(PODS[1], "ls", "/data/backups"), POLL).toMatch(/\.tgz/);
      expect(await release.exec(PODS[1], "id", "-u")).toBe("1000\n");
      for (const folder of ["/", "/secrets", "/etc/taskmesh"])
        await expect(release.exec(PODS[1], "touch", `${folder}/new`)).rejects.toThrow("Read-only");
      expect(takeTroubles()).toEqual([]);
    });

    test("can be scraped as their PodMonitor describes", async () => {
      const all = objectsIn(await release.template("--set", "podMonitor.enabled=true"));
      const endpoints = all("PodMonitor").flatMap(({ spec }) => spec.podMetricsEndpoints);
      const [{ ports }] = all("StatefulSet")[0].spec.template.spec.containers;
      const fileOf = async ({ name, key }: SecretKey) => {
        const file = path.join(servers.network.dataDirOf("prometheus"), key);
        writeFileSync(file, decoded(await release.kubelet.get(`secrets/${name}`))[key] ?? "");
        return file;
      };
      const scrape = async ({
        port: portName,
        scheme,
        tlsConfig,
        authorization,
      }: MetricsEndpoint) => {
        const { serverName, ca, cert, keySecret } = tlsConfig;
        const port = ports.find(({ name }) => name === portName)?.containerPort;
        const token =
          authorization && readFileSync(await fileOf(authorization.credentials), "utf8");
        return servers.network.exec(
          "curl",
          ...["-sS", "--fail", "--noproxy", "*", "--cacert", await fileOf(ca.secret)],
          ...["--cert", await fileOf(cert.secret), "--key", await fileOf(keySecret)],
          ...(token ? ["--oauth2-bearer", token] : []),
          ...["--resolve", `${serverName}:${port}:${release.pod(PODS[0]).address}`],
          `${scheme}://${serverName}:${port}/metrics`,
        );
      };
      const [gateway, node] = [await scrape(endpoints[0]), await scrape(endpoints[1])];

      expect(gateway).toMatch(/^taskmesh_redis_replicas_in_sync\b.* 2$/m);
      expect(node).toMatch(/^taskmesh_raft_has_leader\b.* 1$/m);
    });

    test("load renewed certificates without a restart", async () => {
      await release.asAdmin("certs", "renew");
      await release.init("--refresh");
      await release.upgrade("--wait");

      const certs = path.join(release.adminFolder, "certs");
      const connect = `openssl s_client -cert "$0/client.crt" -key "$0/client.key" -connect "$1" </dev/null 2>&1 | openssl x509`;
      for (const pod of PODS) {
        for (const [part, port] of Object.entries(PORTS)) {
          const file = part === "gateway" ? "gateway.crt" : `node-${pod}.crt`;
          const renewed = String(new X509Certificate(readFileSync(path.join(certs, file))));
          const address = `${release.pod(pod).address}:${port}`;
          await expect
            .poll(() => servers.network.exec("sh", "-c", connect, certs, address), POLL)
            .toBe(renewed);
        }
      }
      await expectFullService();
      expect(release.takeEvents()).toEqual([]);
    });

    test("share their token changes with the admin folder through a forwarded port", async () => {
      await release.exec(PODS[0], "taskmesh", "tokens", "add", "reports", "--role", "read");
      const forward = `net.createServer((s) => stream.pipeline(s, net.connect(${PORTS.node}, "${release.pod(PODS[1]).address}"), s, () => {})).listen(${PORTS.node}, "127.0.0.1")`;
      void servers.network.run("timeout", ["60", process.execPath, "-e", forward]);
      await expect
        .poll(() => servers.network.exec("ss", "-Hltn"), POLL)
        .toContain(`:${PORTS.node}`);

      await release.init("--refresh");

      expect(readFileSync(path.join(release.adminFolder, "tokens.json"), "utf8")).toContain(
        '"reports"',
      );
    });

    test("return after all were replaced at once, each at the address of another", async () => {
      for (const [at, pod] of PODS.entries())
        release.kubelet.nextAddresses.set(pod, release.pod(PODS.at(at - 1) ?? "").address);

      await release.deletePods(PODS);

      await release.waitUntilReady();
      await waitUntilMeshReady();
      await expectNothingLost();
      expect(takeTroubles()).toEqual([]);
    });

    test("become ready at the address of one that is down, which pauses a rollout", async () => {
      release.kubelet.nextAddresses.set(PODS[1], release.pod(PODS[0]).address);
      release.kubelet.unschedulable.add(PODS[0]);
      await release.pod(PODS[0]).lose();
      await release.deletePods([PODS[0]], "--force");
      await release.deletePods([PODS[1]]);
      await release.waitUntilReady(PODS.slice(1));
      release.takeEvents();

      await release.init("--replicas", "4");
      await release.upgrade();

      const events = () => release.cluster.kubectl("get", "events");
      await release.waitUntilReady(["taskmesh-3"]);
      await expect.poll(events, POLL).toMatch(/taskmesh-2.*the rollout waits/);
      expect(release.takeEvents()).toEqual(["taskmesh-3 created", "taskmesh-3 ready"]);
      const configIn = (pod: string) =>
        release.exec(pod, "cat", "/etc/taskmesh/cluster.config.json");
      expect(await configIn("taskmesh-3")).toContain('"count": 4');
      expect(await configIn(PODS[2])).toContain('"count": 3');
      await expectNothingLost();
    });

    test("complete that rollout once it is scheduled", async () => {
      release.kubelet.unschedulable.clear();

      await release.cluster.kubectl("rollout", "status", "statefulset/taskmesh");

      await waitUntilMeshReady();
      await expectFullService();
      expect(takeTroubles()).toEqual([]);
    });
  });
}
