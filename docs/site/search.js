// The search matches prefixes of words. This lets "standby_reads" also find "orochi.standby_reads".
{
  const index = elasticlunr.InvertedIndex.prototype;
  const expand = index.expandToken;
  index.expandToken = function (token, ...recursion) {
    const found = expand.call(this, token, ...recursion);
    return recursion.length ? found : found.concat(expand.call(this, `orochi.${token}`));
  };
}
