// A client process that sends proposals to the leader over one stream.
import { ProposalClient } from "./proposal-stream.js";
import { measure } from "./measure.js";
import { handleCommands, sendToParent } from "./messages.js";

let client: ProposalClient | undefined;

handleCommands(async (command) => {
  switch (command.kind) {
    case "connect":
      client = new ProposalClient(command.address);
      sendToParent({ kind: "connected", leads: true });
      return;
    case "load": {
      const connectedClient = client;
      if (connectedClient === undefined) throw new Error("not connected");
      sendToParent({
        kind: "measured",
        measured: await measure(command.load, (value) => connectedClient.commit(value)),
      });
      return;
    }
    case "peers":
      throw new Error("a client has no peers");
  }
});
