// Variables that Kubernetes makes of each service in the namespace of a pod, unless `enableServiceLinks` is off. A
// service called taskmesh-gateway brings TASKMESH_GATEWAY_PORT=tcp://10.0.0.11:5000, which nobody has set.
type Environment = Readonly<Record<string, string | undefined>>;

const SERVICE_HOST = "_SERVICE_HOST";

/** The names of those variables that tell of a service. */
export function serviceLinks(env: Environment): ReadonlySet<string> {
  const services = Object.keys(env)
    .filter((name) => name.endsWith(SERVICE_HOST))
    .map((name) => name.slice(0, -SERVICE_HOST.length))
    .filter((service) => env[`${service}_SERVICE_PORT`] !== undefined);
  const links = Object.keys(env).filter((name) =>
    services.some((service) => isLink(name, service, env[name] ?? "")),
  );
  return new Set(links);
}

function isLink(name: string, service: string, value: string): boolean {
  if (!name.startsWith(`${service}_`)) return false;
  const rest = name.slice(service.length + 1);
  // A port that somebody has set is a number, and stays.
  if (rest === "PORT") return /^(tcp|udp|sctp):\/\//.test(value);
  return /^(SERVICE_HOST|SERVICE_PORT(_[A-Z0-9_]+)?|PORT_\d+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)$/.test(
    rest,
  );
}
