// The fields of bulk actions that need a particular action.
export const DESCENDANTS_RULE = "applies only to the action cancel: omit it";
export const DEPENDENTS_RULE = "applies only to the action retry: omit it";
