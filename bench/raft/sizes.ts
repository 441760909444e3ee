// The size of the values that both systems commit.
export const VALUE_BYTES = 200;
