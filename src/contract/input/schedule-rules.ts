// The rules for schedules that nodes and their callers both check.

/** Also the syntax of an owner. */
export const SCHEDULE_NAME = /^[A-Za-z0-9][A-Za-z0-9._:-]{0,62}$/;
export const SCHEDULE_NAME_RULE =
  "must be 1 to 63 letters, digits, '.', '_', ':' or '-', starting with a letter or digit";
