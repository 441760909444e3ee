// The stream of what happens.
import { eventsQuery } from "../query-schema.js";
import type { DescribedCalls } from "./described-call.js";
import { overviewCall } from "./overview.js";

const EXAMPLE = `id: 1042-3
event: task
data: {"id":"01JD3V7Z8Q4W2N6T5R9XKBMCFA","type":"process","queue":"default","status":"running","attempt":1,"workerId":"n2","at":"2030-01-31T12:00:00.004Z","index":1042}

`;

export const eventCalls: DescribedCalls = {
  title: "Events",
  description: "Live task and cluster events.",
  calls: {
    "GET /events": {
      id: "watchEvents",
      summary: "Stream events",
      description:
        "Server-sent events, delivered once each in log order: `task` when a task changes, " +
        "`cluster` when the leader, membership or Redis state changes, and `reset` if the " +
        "requested events are no longer retained.",
      query: eventsQuery,
      headers: { "Last-Event-ID": "Resume after this event. Browsers send it automatically." },
      text: { mediaType: "text/event-stream", example: EXAMPLE },
    },
    "GET /overview": overviewCall,
  },
};
