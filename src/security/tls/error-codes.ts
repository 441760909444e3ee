// The codes of the errors with which a client refuses a connection, alongside those of OpenSSL.

/** The server has a trusted certificate of another mesh, role or node. */
export const WRONG_IDENTITY = "TASKMESH_WRONG_IDENTITY";

/** The connection would carry a token to another machine in plaintext. */
export const TOKEN_WITHOUT_TLS = "TASKMESH_TOKEN_WITHOUT_TLS";
